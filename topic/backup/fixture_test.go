package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A site is a cluster, used through one node.
type site struct {
	*topictest.Cluster
	t    *testing.T
	ctx  context.Context
	via  int
	only *stele.Node // replaces the Cluster
}

func start(t *testing.T, nodes int, configure ...func(*stele.Config)) *site {
	slow := func(c *stele.Config) { c.Tick = 100 * time.Millisecond }
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	t.Cleanup(cancel)
	return &site{Cluster: topictest.Start(t, nodes, append(configure, slow)...), t: t, ctx: ctx}
}

// withSites runs a test in virtual time with two clusters.
func withSites(t *testing.T, sourceNodes, targetNodes int, test func(t *testing.T, source, target *site)) {
	synctest.Test(t, func(t *testing.T) { test(t, start(t, sourceNodes), start(t, targetNodes)) })
}

func (s *site) node() *stele.Node {
	if s.only != nil {
		return s.only
	}
	return s.Node(s.via)
}

func atVersion4(c *stele.Config) { c.MaxVersion = 4 }

// until waits for a condition.
func (s *site) until(what string, condition func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(10 * time.Minute); !condition(); time.Sleep(500 * time.Millisecond) {
		require.True(s.t, time.Now().Before(deadline), "waiting until %s", what)
	}
}

// status returns the status of partition 0 of a topic.
func (s *site) status(name string) stele.PartitionStatus {
	all := s.node().Status().Partitions
	return all[slices.IndexFunc(all, func(p stele.PartitionStatus) bool { return p.Topic == name })]
}

// numbers returns records whose keys and values are from, from+1 and so on.
func numbers(from, n int) (records []stele.Record) {
	for i := from; i < from+n; i++ {
		records = append(records, stele.Record{Key: []byte(strconv.Itoa(i)), Value: []byte(strconv.Itoa(i))})
	}
	return records
}

func number(r stele.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func series(from, n int) (all []int) {
	for _, r := range numbers(from, n) {
		all = append(all, number(r))
	}
	return all
}

// values returns the sorted numbers in a topic.
func (s *site) values(name string) (all []int) {
	s.t.Helper()
	r, err := s.node().NewTopicReader(s.ctx, stele.TopicReaderConfig{Topics: []string{name}, StopAtEnd: true})
	require.NoError(s.t, err)
	defer r.Close()
	for record, err := range r.Records(s.ctx) {
		require.NoError(s.t, err)
		all = append(all, number(record.Record))
	}
	slices.Sort(all)
	return all
}

func (s *site) ok(_ any, err error) {
	s.t.Helper()
	require.NoError(s.t, err)
}

func (s *site) create(name string, cfg stele.TopicConfig) {
	s.t.Helper()
	s.ok(s.node().CreateTopic(s.ctx, name, cfg))
}

// write appends one batch.
func (s *site) write(name string, partition uint32, records ...stele.Record) {
	s.t.Helper()
	p, err := s.node().NewProducer(stele.ProducerConfig{Codec: stele.CodecS2})
	require.NoError(s.t, err)
	s.ok(p.ProduceTo(s.ctx, name, partition, records...))
	require.NoError(s.t, p.Close(s.ctx))
}

func (s *site) trim(name string, partition uint32, before stele.Offset) {
	s.t.Helper()
	require.NoError(s.t, s.node().DeleteRecords(s.ctx, stele.TopicPartition{Topic: name, Partition: partition}, before))
}

func (s *site) compact(name string) {
	s.t.Helper()
	require.NoError(s.t, s.node().CompactTopic(s.ctx, name))
}

// keyed returns a record for each byte of keys.
func keyed(keys string) (records []stele.Record) {
	for i := range len(keys) {
		records = append(records, stele.Record{Key: []byte{keys[i]}, Value: bytes.Repeat([]byte{keys[i]}, 40+i)})
	}
	return records
}

// large returns n records of 300 kB that do not compress.
func large(n int) (records []stele.Record) {
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		records = append(records, stele.Record{Key: []byte{byte(i)}, Value: make([]byte, 300_000)})
		_, _ = random.Read(records[i].Value)
	}
	return records
}

func (s *site) backup(since Cursor) ([]byte, Cursor) {
	s.t.Helper()
	var b bytes.Buffer
	written, err := Write(s.ctx, s.node(), &b, Config{Since: since})
	require.NoError(s.t, err)
	verified, err := Verify(bytes.NewReader(b.Bytes()))
	require.NoError(s.t, err)
	require.Equal(s.t, written, verified)
	require.EqualValues(s.t, b.Len(), written.Bytes)
	return b.Bytes(), written.Cursor
}

func (s *site) restore(cfg RestoreConfig, archives ...[]byte) error {
	_, err := Restore(s.ctx, s.node(), cfg, readers(archives...)...)
	return err
}

func readers(archives ...[]byte) (all []io.Reader) {
	for _, a := range archives {
		all = append(all, bytes.NewReader(a))
	}
	return all
}

func (s *site) names() (names []string) {
	s.t.Helper()
	topics, err := s.node().ListTopics(s.ctx)
	require.NoError(s.t, err)
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}

// content describes a topic: its settings, ranges, records and their append times.
func (s *site) content(name string) []string {
	s.t.Helper()
	ranges, err := s.node().Offsets(s.ctx, name)
	require.NoError(s.t, err)
	t, err := s.node().DescribeTopic(s.ctx, name)
	require.NoError(s.t, err)
	t.Config.Replicas = 0
	lines := []string{fmt.Sprintf("%+v %v", t.Config, ranges)}
	for p, span := range ranges {
		r, err := s.node().NewReader(s.ctx, stele.TopicPartition{Topic: name, Partition: uint32(p)}, stele.FromOffset(span.Start))
		require.NoError(s.t, err)
		for r.Offset() < span.End {
			v, err := r.Fetch(s.ctx, 1)
			require.NoError(s.t, err)
			b, _, err := topic.ReadBatch(v.Bytes())
			require.NoError(s.t, err)
			before := len(lines)
			for v.Next() {
				x := v.Record()
				lines = append(lines, fmt.Sprintf("%d/%d at %d: %#v %v %d %x %#v %d", p, v.Offset(), b.Stamp(),
					x.Key, x.Value == nil, len(x.Value), codec.Checksum(x.Value), x.Headers, x.Timestamp.UnixMilli()))
			}
			require.Greater(s.t, len(lines), before, "a fetch returns a record")
		}
		r.Close()
	}
	return lines
}

func (s *site) offsetAt(name string, at time.Time) stele.Offset {
	s.t.Helper()
	r, err := s.node().NewReader(s.ctx, stele.TopicPartition{Topic: name}, stele.FromTime(at))
	require.NoError(s.t, err)
	defer r.Close()
	return r.Offset()
}

func (s *site) groupOffsets(group string) (lines []string) {
	s.t.Helper()
	info, err := s.node().DescribeGroup(s.ctx, group)
	require.NoError(s.t, err)
	for _, p := range info.Partitions {
		lines = append(lines, fmt.Sprintf("%s/%d=%d", p.Topic, p.Partition, p.Offset))
	}
	return lines
}

// A trigger calls f once, when after bytes have passed through it.
type trigger struct {
	bytes.Buffer
	after int
	f     func()
}

func (t *trigger) count(n int, err error) (int, error) {
	if t.after -= n; t.after <= 0 && t.f != nil {
		f := t.f
		t.f = nil
		f()
	}
	return n, err
}

func (t *trigger) Write(p []byte) (int, error) { return t.count(t.Buffer.Write(p)) }
func (t *trigger) Read(p []byte) (int, error)  { return t.count(t.Buffer.Read(p)) }
