//go:build integration

package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/state"
)

const (
	eraseWithin = time.Hour
	// erasureAge is the retention age and the TTL. It is long, so that waiting for twice as long would be late.
	erasureAge = 70 * time.Minute
)

// An erasure writes a marker through each path, and later removes it.
type erasure struct {
	*testcluster.Cluster
	random   *rand.ChaCha8
	markers  map[string][]byte // by path
	producer *stele.Producer
	store    *kv.Store
	machines map[int]*state.Replica[struct{}]
	written  int // steady writes that were acknowledged
}

// A stateless machine forgets its commands at once.
type stateless struct{}

func (stateless) Apply(state.Entry) (struct{}, error) { return struct{}{}, nil }
func (stateless) Snapshot() (io.WriterTo, error)      { return bytes.NewReader(nil), nil }
func (stateless) Restore(io.Reader) error             { return nil }

func TestErasure(t *testing.T) {
	for _, variant := range []struct {
		name    string
		skip    func(testing.TB)
		nodes   int
		steady  bool
		disturb func(c *testcluster.Cluster, turn int)
	}{
		{"alone", longtest.SkipSlow, 1, false, nil},
		{"quiet", longtest.Skip, 3, false, nil},
		{"steady", longtest.Skip, 3, true, nil},
		{"restarts", longtest.Skip, 3, false, func(c *testcluster.Cluster, _ int) {
			for i := range c.Size() {
				c.Close(i)
			}
		}},
		{"power", longtest.Skip, 3, true, func(c *testcluster.Cluster, turn int) {
			c.PowerLossAt(turn%3, int64(1+turn*7%40))(2 * time.Minute) // mostly within some cleanup
			c.PowerLossAll()
		}},
	} {
		t.Run(variant.name, func(t *testing.T) {
			variant.skip(t)
			configure := func(cfg *stele.Config) {
				cfg.EraseWithin, cfg.Tick = eraseWithin, 250*time.Millisecond
				cfg.JournalBytes, cfg.SegmentBytes = 8<<20, 64<<20 // so that size frees nothing
			}
			testcluster.Run(t, testcluster.Options{Nodes: variant.nodes, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
				e := &erasure{Cluster: c, random: rand.NewChaCha8([32]byte{1}), markers: map[string][]byte{}}
				c.StartAll()
				c.Sleep(30 * time.Second) // for the cluster version
				e.open()
				remove := e.plant()
				c.Sleep(time.Minute)
				e.checkFound(slices.Sorted(maps.Keys(e.markers)))
				e.pass(erasureAge-time.Minute, true, nil)
				remove()
				e.pass(eraseWithin, variant.steady, variant.disturb)
				e.checkFound([]string{"kept key", "kept record", "kept timer"})
				e.checkLiveData()
			})
		})
	}
}

func (e *erasure) ok(_ any, err error) { e.T.Helper(); require.NoError(e.T, err) }

// open opens the handles of nodes that have started.
func (e *erasure) open() {
	var err error
	e.producer, err = e.Node(0).NewProducer(stele.ProducerConfig{Codec: stele.CodecZstd})
	require.NoError(e.T, err)
	e.store, err = kv.Open(e.T.Context(), e.Node(0), "people", kv.Config{})
	require.NoError(e.T, err)
	e.machines = map[int]*state.Replica[struct{}]{}
	for i := range min(e.Size(), 2) {
		e.machines[i], err = state.Open(e.T.Context(), e.Node(i), "machine", stateless{}, state.Config{})
		require.NoError(e.T, err)
	}
}

// value returns a new marker within text, which makes zstd encode it.
func (e *erasure) value(path string) []byte {
	marker := make([]byte, 24)
	_, _ = e.random.Read(marker)
	e.markers[path] = marker
	var text []byte
	for i := range 300 {
		text = fmt.Append(text, i*i, " ")
	}
	return append(text, marker...)
}

func (e *erasure) record(path, key string) stele.Record {
	return stele.Record{Key: []byte(key), Value: e.value(path), Headers: []stele.Header{{Key: "h", Value: e.value(path + " header")}}}
}

// plant writes the markers. Some expire after erasureAge, and remove removes the others.
func (e *erasure) plant() (remove func()) {
	ctx, node, aged := e.T.Context(), e.Node(0), stele.Retention{Age: erasureAge}
	for name, cfg := range map[string]stele.TopicConfig{
		"aged": {Retention: aged}, "compacted": {Compact: true}, "both": {Compact: true, Retention: aged},
		"trimmed": {}, "deleted": {}, "kept": {},
		"jobs": {Retention: stele.Retention{Bytes: 1 << 40}}, // with a size limit, all long delays are postponed
	} {
		cfg.Partitions = 1
		e.ok(node.CreateTopic(ctx, name, cfg))
	}
	for _, topic := range []string{"aged", "compacted", "both", "trimmed", "deleted", "jobs"} {
		e.ok(e.producer.Produce(ctx, topic, e.record(topic, "person")))
	}
	e.ok(e.producer.Produce(ctx, "kept", stele.Record{Value: e.value("kept record")}))
	e.ok(e.producer.Produce(ctx, "jobs", e.record("postponed job", "")))
	e.ok(node.Accept(ctx, "aged", e.record("accepted", "")))
	transactor, err := node.NewTransactor(ctx, stele.TransactorConfig{})
	require.NoError(e.T, err)
	large := e.record("transaction", "")
	large.Key = make([]byte, 900<<10) // so that a snapshot of the coordinator has the output
	_, _ = e.random.Read(large.Key)
	for range 5 {
		tx := transactor.Begin()
		require.NoError(e.T, tx.Produce(ctx, "aged", large))
		require.NoError(e.T, tx.Commit(ctx))
		e.Sleep(time.Second)
	}

	e.ok(e.store.Commit(ctx, kv.Put("deleted", e.value("deleted key")), kv.Put("replaced", e.value("replaced key")),
		kv.Put("expires", e.value("expired key")).WithTTL(erasureAge), kv.Put("kept", e.value("kept key"))))
	e.ok(e.store.Commit(ctx,
		kv.Produce("trimmed", e.record("event of a commit", "")),
		kv.Schedule(schedule.Item{Topic: "aged", After: time.Second, Record: e.record("delivered timer of a commit", "")}),
		kv.Schedule(schedule.Item{ID: "canceled", Topic: "aged", After: 100 * time.Hour, Record: e.record("canceled timer of a commit", "")}),
		kv.Schedule(schedule.Item{Topic: "aged", After: 100 * time.Hour, Record: stele.Record{Value: e.value("kept timer")}})))
	keyless, err := kv.Open(ctx, node, "keyless", kv.Config{}) // it has no history whose trimming would cause a snapshot
	require.NoError(e.T, err)
	e.ok(keyless.Commit(ctx,
		kv.Schedule(schedule.Item{ID: "canceled", Topic: "aged", After: 100 * time.Hour, Record: e.record("timer without keys", "")})))
	doomed, err := kv.Open(ctx, node, "doomed", kv.Config{})
	require.NoError(e.T, err)
	e.ok(doomed.Put(ctx, "k", e.value("deleted store")))
	require.NoError(e.T, e.machines[0].Load(ctx, func() (io.WriterTo, error) { return bytes.NewReader(e.value("loaded state")), nil }))
	e.ok(e.machines[0].Propose(ctx, e.value("command")))

	scheduler, err := schedule.Open(ctx, node, "later", schedule.Config{})
	require.NoError(e.T, err)
	require.NoError(e.T, scheduler.Add(ctx,
		schedule.Item{ID: "canceled", Topic: "aged", After: 100 * time.Hour, Record: e.record("canceled schedule", "")},
		schedule.Item{Topic: "aged", After: time.Second, Record: e.record("delivered schedule", "")}))
	leases, err := lease.Open(ctx, node, "locks", lease.Config{})
	require.NoError(e.T, err)
	held, err := leases.Acquire(ctx, "lock", lease.Options{Value: e.value("lease")[1000:]})
	require.NoError(e.T, err)
	require.NoError(e.T, held.Release(ctx))

	jobs, err := node.CreateQueue(ctx, "jobs", "q", stele.QueueConfig{DeleteFinished: true})
	require.NoError(e.T, err)
	receive := func(n int) (all []queue.Message) {
		for len(all) < n {
			more, err := jobs.Receive(ctx, n-len(all))
			require.NoError(e.T, err)
			all = append(all, more...)
		}
		return all
	}
	require.NoError(e.T, jobs.Snooze(ctx, erasureAge-time.Minute, receive(2)...))
	return func() {
		require.NoError(e.T, jobs.Ack(ctx, receive(2)...))
		e.ok(e.producer.Produce(ctx, "compacted", stele.Record{Key: []byte("person")}))
		require.NoError(e.T, node.DeleteRecords(ctx, stele.TopicPartition{Topic: "trimmed"}, 2))
		require.NoError(e.T, node.DeleteTopic(ctx, doomed.Topic()))
		e.ok(e.store.Commit(ctx, kv.Delete("deleted"), kv.Put("replaced", []byte("new"))))
		e.ok(scheduler.Cancel(ctx, "canceled"))
		e.ok(e.store.Commit(ctx, kv.Unschedule("canceled")))
		e.ok(keyless.Commit(ctx, kv.Unschedule("canceled"), kv.Produce("deleted", e.record("brief event", ""))))
		require.NoError(e.T, node.DeleteTopic(ctx, "deleted"))
		// The longest chain begins with a value that is deleted as soon as it is written.
		e.ok(e.store.Put(ctx, "brief", e.value("brief key")))
		require.NoError(e.T, e.store.Delete(ctx, "brief"))
	}
}

// pass lets time pass. It calls disturb, which stops all nodes, more often than erasure takes a step,
// but leaves the five minutes for which a queue must have one leader to trim its postponed jobs.
func (e *erasure) pass(d time.Duration, steady bool, disturb func(*testcluster.Cluster, int)) {
	end := time.Now().Add(d)
	for turn := 1; time.Now().Before(end); turn++ {
		if steady {
			value := fmt.Append(nil, e.written)
			for _, topic := range []string{"aged", "compacted", "both", "kept"} {
				e.ok(e.producer.Produce(e.T.Context(), topic, stele.Record{Key: value, Value: value}))
			}
			e.ok(e.store.Put(e.T.Context(), "live/"+string(value), value))
			e.written++
		}
		e.Sleep(min(time.Minute, time.Until(end)))
		if disturb != nil && turn%7 == 0 && time.Until(end) > 3*time.Minute {
			disturb(e.Cluster, turn/7)
			e.StartAll()
			e.open()
		}
	}
}

// checkFound checks that the disks have exactly the given markers.
func (e *erasure) checkFound(want []string) {
	found := map[string][]string{}
	for i := range e.Size() {
		e.search(i, testcluster.Dir, found)
	}
	got := slices.Sorted(maps.Keys(found))
	maps.DeleteFunc(found, func(path string, _ []string) bool { return slices.Contains(want, path) })
	require.Equal(e.T, want, got, "found in %q", found)
}

func (e *erasure) search(node int, dir string, found map[string][]string) {
	disk := e.Member(node).FS
	names, err := disk.List(dir)
	require.NoError(e.T, err)
	for _, name := range names {
		name = path.Join(dir, name)
		info, err := disk.Stat(name)
		require.NoError(e.T, err)
		if info.IsDir() {
			e.search(node, name, found)
			continue
		}
		f, err := disk.Open(name)
		require.NoError(e.T, err)
		data, err := io.ReadAll(f)
		require.NoError(e.T, err)
		require.NoError(e.T, f.Close())
		if strings.HasSuffix(name, ".sst") {
			data = append(data, e.tableValues(data)...)
		}
		data = append(data, zstdFrames(data)...)
		for path, marker := range e.markers {
			if bytes.Contains(data, marker) { // S2 cannot shorten random bytes, and so copies them
				found[path] = append(found[path], fmt.Sprint(node, ":", name))
			}
		}
	}
}

// tableValues returns all versions of all values in a table of Pebble.
func (e *erasure) tableValues(table []byte) (values []byte) {
	r, err := sstable.NewMemReader(table, tableOptions())
	require.NoError(e.T, err)
	defer r.Close()
	it, err := r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	require.NoError(e.T, err)
	defer it.Close()
	for kv := it.First(); kv != nil; kv = it.Next() {
		value, _, err := kv.Value(nil)
		require.NoError(e.T, err)
		values = append(values, value...)
	}
	require.NoError(e.T, it.Error())
	return values
}

func tableOptions() sstable.ReaderOptions {
	opts := new(pebble.Options)
	opts.EnsureDefaults()
	return opts.MakeReaderOptions()
}

// zstdFrames decompresses all that looks like a frame.
func zstdFrames(data []byte) (plain []byte) {
	const magic = "\x28\xb5\x2f\xfd"
	decoder, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1))
	defer decoder.Close()
	for i := bytes.Index(data, []byte(magic)); i >= 0; i = bytes.Index(data, []byte(magic)) {
		frame, _ := decoder.DecodeAll(data[i:], nil) // it fails on what follows the frame
		plain, data = append(plain, frame...), data[i+1:]
	}
	return plain
}

func (e *erasure) checkLiveData() {
	ctx, cancel := context.WithTimeout(e.T.Context(), 5*time.Minute)
	defer cancel()
	kept, err := testcluster.ReadTopic(ctx, e.Node(0), "kept")
	require.NoError(e.T, err)
	require.Len(e.T, kept, 1+e.written)
	compacted, err := testcluster.ReadTopic(ctx, e.Node(0), "compacted")
	require.NoError(e.T, err)
	require.Len(e.T, compacted, 1+e.written, "with the tombstone")

	last := e.Size() - 1
	e.Close(last) // and rebuild its stores from what is left of their logs
	require.NoError(e.T, e.Member(last).FS.RemoveAll(path.Join(testcluster.Dir, "state")))
	e.StartAll()
	e.Sleep(20 * time.Second)
	for i := range e.Size() {
		store, err := kv.Open(ctx, e.Node(i), "people", kv.Config{})
		require.NoError(e.T, err)
		page, err := store.List(ctx, "", kv.ListConfig{Limit: 1000})
		require.NoError(e.T, err)
		require.Len(e.T, page.Entries, 2+e.written)
		require.True(e.T, bytes.HasSuffix(page.Entries[0].Value, e.markers["kept key"]))
	}
	problems, err := e.Node(0).Problems(ctx)
	require.NoError(e.T, err)
	require.Empty(e.T, problems)
}

// The manual warns of this: a store's log has the records of its commits, whatever happens to their own topic.
func TestAReaderOfAStoresTopicSeesItsRecords(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("events", stele.TopicConfig{})
		store, err := kv.Open(f.Ctx, f.Current(), "people", kv.Config{})
		require.NoError(f, err)
		f.OK(store.Commit(f.Ctx,
			kv.Produce("events", stele.Record{Value: []byte("an event")}),
			kv.Schedule(schedule.Item{Topic: "events", After: time.Hour, Record: stele.Record{Value: []byte("a timer")}})))
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "events"))

		log := f.Text(store.Topic())
		require.Contains(f, log, "an event")
		require.Contains(f, log, "a timer")
	})
}
