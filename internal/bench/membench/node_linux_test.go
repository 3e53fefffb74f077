//go:build integration

package membench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
)

const (
	nodeEnv   = "STELE_MEMBENCH_NODE" // holds a nodeSpec as JSON in a node process
	logEnv    = "STELE_MEMBENCH_LOG"  // enables the nodes' logs
	topicName = "bench"

	fillRecordBytes = 64 << 10
	loadRecordBytes = 1 << 10
	loadInterval    = time.Millisecond
)

type nodeSpec struct {
	Name, Dir string
	Members   []stele.Peer
}

type operation int

const (
	opStatus operation = iota
	opCreate
	opFill
	opStartLoad
	opStopLoad
	opWriteKeys
	opCheckKeys
	opWriteDelayed
	opCheckDelayed
	opUseFeatures
	opWritePlain
	opUsage
)

type request struct {
	Op             operation
	Partitions     int
	Bytes          int // per partition
	Calls, Records int // for opWritePlain; Records is per call
}

type response struct {
	P99          time.Duration // set by opStopLoad
	PeakRSS      int64         // bytes
	Dropped      float64       // transport frames and raft messages
	MetadataTerm int
	Partitions   map[uint32]partitionState
	Usage        usage // set by opUsage
}

type partitionState struct {
	Term              int
	End               int64
	Leader, Preferred stele.NodeID
	Leads             bool
}

func TestMain(m *testing.M) {
	spec := os.Getenv(nodeEnv)
	if spec == "" {
		os.Exit(m.Run())
	}
	if err := runNode(spec); !errors.Is(err, io.EOF) {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

type server struct {
	node     *stele.Node
	producer *stele.Producer
	metrics  *prometheus.Registry
	stopLoad func() (time.Duration, error)
}

// nodeLogger returns a logger that writes to standard error if logEnv is set.
func nodeLogger(name string) *zap.Logger {
	if os.Getenv(logEnv) == "" {
		return nil
	}
	encoder := zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig())
	return zap.New(zapcore.NewCore(encoder, zapcore.Lock(os.Stderr), zap.InfoLevel)).Named(name)
}

// runNode opens a node on the listener in descriptor 3 and serves requests from
// standard input until it is closed.
func runNode(encoded string) error {
	var spec nodeSpec
	if err := json.Unmarshal([]byte(encoded), &spec); err != nil {
		return err
	}
	listener, err := net.FileListener(os.NewFile(3, "listener"))
	if err != nil {
		return err
	}
	ctx := context.Background()
	s := server{metrics: prometheus.NewRegistry()}
	s.node, err = stele.Open(ctx, stele.Config{
		Cluster: "bench", Name: spec.Name, Dir: spec.Dir, InitialMembers: spec.Members, Listener: listener, Metrics: s.metrics,
		Logger: nodeLogger(spec.Name),
	})
	if err != nil {
		return err
	}
	if err := s.node.WaitReady(ctx); err != nil {
		return err
	}
	if s.producer, err = s.node.NewProducer(stele.ProducerConfig{}); err != nil {
		return err
	}
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var req request
		if err := in.Decode(&req); err != nil {
			return err
		}
		resp, err := s.serve(ctx, req)
		if err != nil {
			return err
		}
		if err := out.Encode(resp); err != nil {
			return err
		}
	}
}

func (s *server) serve(ctx context.Context, req request) (resp response, err error) {
	switch req.Op {
	case opStatus:
		return s.status(ctx)
	case opCreate:
		_, err = s.node.CreateTopic(ctx, topicName, stele.TopicConfig{Partitions: uint32(req.Partitions), Replicas: 3})
	case opFill:
		err = s.fill(ctx, req.Partitions, req.Bytes)
	case opStartLoad:
		s.startLoad(ctx, req.Partitions)
	case opWriteKeys:
		err = s.writeKeys(ctx)
	case opCheckKeys:
		err = s.checkKeys(ctx)
	case opWriteDelayed:
		err = s.writeDelayed(ctx)
	case opCheckDelayed:
		err = s.checkDelayed(ctx)
	case opUseFeatures:
		err = s.useFeatures(ctx)
	case opWritePlain:
		err = s.writePlain(ctx, req.Calls, req.Records)
	case opUsage:
		resp.Usage, err = processUsage()
	case opStopLoad:
		resp.P99, err = s.stopLoad()
	}
	return resp, err
}

// results collects the outcomes of asynchronous writes.
type results struct {
	pending   sync.WaitGroup
	mu        sync.Mutex
	latencies []time.Duration
	err       error
}

// track returns the callback for a write that was scheduled for start.
func (r *results) track(start time.Time) func(stele.Position, error) {
	r.pending.Add(1)
	return func(_ stele.Position, err error) {
		defer r.pending.Done()
		r.mu.Lock()
		defer r.mu.Unlock()
		r.latencies = append(r.latencies, time.Since(start))
		if r.err == nil {
			r.err = err
		}
	}
}

// fill writes bytes to each partition as fast as the producer accepts them.
func (s *server) fill(ctx context.Context, partitions, bytes int) error {
	var r results
	record := stele.Record{Value: make([]byte, fillRecordBytes)}
	for i := range bytes / fillRecordBytes * partitions {
		s.producer.ProduceToAsync(ctx, topicName, uint32(i%partitions), record, r.track(time.Now()))
	}
	r.pending.Wait()
	return r.err
}

// startLoad writes at a fixed rate. Latency is measured from the scheduled time,
// so a stall counts against every record that it delays.
func (s *server) startLoad(ctx context.Context, partitions int) {
	var r results
	running, stop := context.WithCancel(ctx)
	r.pending.Go(func() {
		record := stele.Record{Value: make([]byte, loadRecordBytes)}
		for i, due := 0, time.Now(); i == 0 || running.Err() == nil; i, due = i+1, due.Add(loadInterval) {
			time.Sleep(time.Until(due))
			s.producer.ProduceToAsync(ctx, topicName, uint32(i%partitions), record, r.track(due))
		}
	})
	s.stopLoad = func() (time.Duration, error) {
		stop()
		r.pending.Wait()
		slices.Sort(r.latencies)
		return r.latencies[len(r.latencies)*99/100], r.err
	}
}

func (s *server) status(ctx context.Context) (resp response, err error) {
	status := s.node.Status()
	info, err := s.node.DescribeTopic(ctx, topicName)
	if err != nil && len(status.Partitions) > 0 {
		return resp, err
	}
	resp.MetadataTerm, resp.Partitions = int(status.Metadata.Term), map[uint32]partitionState{}
	for _, p := range status.Partitions {
		resp.Partitions[p.Partition] = partitionState{
			Term: int(p.Term), End: int64(p.HighWatermark), Leader: p.Leader, Leads: p.Role.IsLeader(),
			Preferred: info.Partitions[p.Partition].Replicas[0].Node,
		}
	}
	if resp.Dropped, err = s.dropped(); err != nil {
		return resp, err
	}
	resp.PeakRSS, err = peakRSS()
	return resp, err
}

// dropped counts the append frames and raft messages that the node discarded.
func (s *server) dropped() (n float64, err error) {
	families, err := s.metrics.Gather()
	for _, f := range families {
		for _, m := range f.GetMetric() {
			labels := map[string]string{}
			for _, l := range m.GetLabel() {
				labels[l.GetName()] = l.GetValue()
			}
			appends := f.GetName() == "stele_transport_frames_total" && labels["class"] == "append"
			if labels["way"] == "dropped" && (appends || f.GetName() == "stele_messages_total") {
				n += m.GetCounter().GetValue()
			}
		}
	}
	return n, err
}

func peakRSS() (int64, error) {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), "VmHWM:")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	return kib << 10, err
}
