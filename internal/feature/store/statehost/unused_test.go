package statehost_test

import (
	"context"
	"io/fs"
	"path"
	"regexp"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// features matches the functions behind state machines, stores, message IDs and clients.
var features = regexp.MustCompile(`/(statehost|rsm|stores|pebblestore|kvstate|leasestate|scheduler|postponed|dedup)\.|metastore\..*[mM]irror`)

func inFeatures(stack []uintptr) bool {
	for frames := runtime.CallersFrames(stack); ; {
		frame, more := frames.Next()
		if features.MatchString(frame.Function) {
			return true
		}
		if !more {
			return false
		}
	}
}

func featureGoroutines() (n int) {
	synctest.Wait()
	all := make([]runtime.StackRecord, 2*runtime.NumGoroutine())
	count, _ := runtime.GoroutineProfile(all)
	for _, g := range all[:count] {
		if inFeatures(g.Stack()) {
			n++
		}
	}
	return n
}

// featureAllocations returns how many objects the features allocate during f.
func featureAllocations(f func()) int64 {
	total := func() (n int64) {
		runtime.GC() // publishes the profile
		count, _ := runtime.MemProfile(nil, true)
		all := make([]runtime.MemProfileRecord, 2*count+100)
		count, _ = runtime.MemProfile(all, true)
		for _, r := range all[:count] {
			if inFeatures(r.Stack()) {
				n += r.AllocObjects
			}
		}
		return n
	}
	before, rate := total(), runtime.MemProfileRate
	runtime.MemProfileRate = 1
	f()
	runtime.MemProfileRate = rate
	return total() - before
}

// A countingTransport counts the requests that the features make.
type countingTransport struct {
	transport.Transport
	calls *atomic.Int64
}

func (t countingTransport) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	var stack [64]uintptr
	if inFeatures(stack[:runtime.Callers(0, stack[:])]) {
		t.calls.Add(1)
	}
	return t.Transport.Call(ctx, to, method, req)
}

func TestUnusedFeaturesCostNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		configs := map[string]stele.Config{}
		c := topictest.Start(t, 3, func(cfg *stele.Config) {
			cfg.Tick, cfg.Transport = 100*time.Millisecond, countingTransport{cfg.Transport, &calls}
			configs[cfg.Name] = *cfg
		})
		ctx, node := t.Context(), c.Node(0)
		stateDir := func() error {
			cfg := configs[node.Name()]
			_, err := cfg.FS.Stat(path.Join(cfg.Dir, "state"))
			return err
		}
		_, err := node.CreateTopic(ctx, "plain", stele.TopicConfig{Partitions: 1})
		require.NoError(t, err)
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "plain"}, stele.FromStart())
		require.NoError(t, err)
		defer reader.Close()
		time.Sleep(5 * time.Second) // every node has seen the topic

		require.Zero(t, featureAllocations(func() {
			for range 10 {
				_, err := producer.Produce(ctx, "plain", stele.Record{Value: []byte("v")})
				require.NoError(t, err)
				for _, err := range reader.Records(ctx) {
					require.NoError(t, err)
					break
				}
			}
			time.Sleep(time.Second)
		}))
		time.Sleep(30 * time.Second)
		require.Equal(t, c.Len(), featureGoroutines(), "one per node waits for a store to be created")
		require.Zero(t, calls.Load())
		require.ErrorIs(t, stateDir(), fs.ErrNotExist)
		require.False(t, slices.ContainsFunc(node.Status().Partitions, func(p stele.PartitionStatus) bool { return p.Topic != "plain" }))

		// Each count does notice a feature.
		var store *kv.Store
		for _, n := range []*stele.Node{c.Node(1), c.Node(2), node} {
			store, err = kv.Open(ctx, n, "used", kv.Config{})
			require.NoError(t, err)
		}
		require.NotZero(t, featureAllocations(func() {
			_, err := store.Put(ctx, "k", nil)
			require.NoError(t, err)
		}))
		time.Sleep(5 * time.Second)
		require.Greater(t, featureGoroutines(), c.Len())
		require.NotZero(t, calls.Load())
		require.NoError(t, stateDir())
	})
}
