package scan_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// A view is the latest value of each key, as a loop over a reader builds it.
type view struct {
	*stele.TopicReader

	mu     sync.Mutex
	values map[string]string
}

// follow runs the loop until ctx or the reader ends. Its body takes delay for each record.
func follow(ctx context.Context, r *stele.TopicReader, delay time.Duration) *view {
	v := &view{TopicReader: r, values: map[string]string{}}
	go func() {
		for record, err := range r.Records(ctx) {
			if err != nil {
				return
			}
			select {
			case <-time.After(delay):
			case <-ctx.Done():
				return
			}

			v.mu.Lock()
			v.values[string(record.Key)] = string(record.Value)
			v.mu.Unlock()
		}
	}()
	return v
}

func (v *view) get(key string) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.values[key]
}

// caughtUp returns the view's values after WaitCaughtUp.
func (f *fixture) caughtUp(v *view) []string {
	f.Helper()
	require.NoError(f, v.WaitCaughtUp(f.Ctx))
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Collect(maps.Values(v.values))
}

func (f *fixture) viewOn(node *stele.Node, cfg stele.TopicReaderConfig) *view {
	r, err := node.NewTopicReader(f.Ctx, cfg)
	require.NoError(f, err)
	return follow(f.Ctx, r, 10*time.Millisecond)
}

// start calls WaitCaughtUp in the background.
func start(ctx context.Context, r *stele.TopicReader) <-chan error {
	result := make(chan error, 1)
	go func() { result <- r.WaitCaughtUp(ctx) }()
	return result
}

var allOrders = stele.TopicReaderConfig{Topics: orders}

func TestViewHasEveryAcknowledgedRecord(t *testing.T) {
	run(t, 3, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		f.Create("other", stele.TopicConfig{Replicas: 1})
		cfg := stele.TopicReaderConfig{Topics: []string{"orders", "other"}}
		views := []*view{f.viewOn(f.Node(1), cfg), f.viewOn(f.Connect(), cfg)}
		var want []string
		check := func() {
			for _, v := range views {
				require.ElementsMatch(t, want, f.caughtUp(v))
			}
		}
		check()

		want = append(f.write("orders", 5, 0, 1), f.write("other", 5, 0)...)
		check()

		f.OK(f.Node(0).AddPartitions(f.Ctx, "orders", 4))
		want = append(want, f.write("orders", 5, 3)...)
		check()

		transactor, err := f.Node(0).NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(t, err)
		defer transactor.Close(f.Ctx)
		tx := transactor.Begin()
		require.NoError(t, tx.Produce(f.Ctx, "orders", stele.Record{Key: []byte("tx"), Value: []byte("tx")}))
		require.NoError(t, tx.Commit(f.Ctx))
		require.NoError(t, tx.Wait(f.Ctx))
		want = append(want, "tx")
		check()
	})
}

func TestViewNeedsNoRecordBeforeItsStart(t *testing.T) {
	run(t, 1, stele.TopicConfig{Partitions: 2}, func(t *testing.T, f *fixture) {
		f.write("orders", 3, 0, 1)
		first := f.open(allOrders)
		f.read(first, 6)
		for _, cfg := range []stele.TopicReaderConfig{
			{Topics: orders, Cursor: first.Cursor()},
			{Topics: orders, Start: stele.FromEnd()},
		} {
			v := f.viewOn(f.Node(0), cfg)
			require.Empty(t, f.caughtUp(v))
			want := f.write("orders", 2, 1)
			require.ElementsMatch(t, want, f.caughtUp(v))
		}
	})
}

// The cursor lies after the partition's end, although the reader has not seen its last records.
func TestViewAfterForcedRecovery(t *testing.T) {
	recovering := false
	run(t, 3, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.Allow(5 * time.Minute)
		f.write("orders", 1, 0)
		time.Sleep(time.Second)
		f.Kill(2)
		f.write("orders", 10, 0)
		first := f.open(allOrders)
		f.read(first, 11)

		f.Kill(0)
		f.Kill(1)
		recovering = true
		f.Restart(2)
		f.WaitReady()
		f.Use(f.Node(2))
		want := f.write("orders", 3, 0)
		require.ElementsMatch(t, want, f.caughtUp(f.viewOn(f.Node(2), stele.TopicReaderConfig{Topics: orders, Cursor: first.Cursor()})))
	}, func(cfg *stele.Config) {
		if recovering {
			testcluster.RecoverDir(t, *cfg)
		}
	})
}

func TestViewAfterRetention(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.write("orders", 3, 0)
		first := f.open(allOrders)
		f.read(first, 1)
		require.NoError(t, f.Node(0).DeleteRecords(f.Ctx, stele.TopicPartition{Topic: "orders"}, 3))
		require.Empty(t, f.caughtUp(f.viewOn(f.Node(0), allOrders)))

		cfg := stele.TopicReaderConfig{Topics: orders, Cursor: first.Cursor()}
		err := f.viewOn(f.Node(0), cfg).WaitCaughtUp(f.Ctx)
		require.ErrorAs(t, err, new(*stele.OutOfRangeError))
		require.Equal(t, http.StatusServiceUnavailable, stele.HTTPStatus(err))

		cfg.SkipRemoved = true
		require.Empty(t, f.caughtUp(f.viewOn(f.Node(0), cfg)))
	})
}

// The loop passes the end that the call found without seeing key "a", whose record was replaced.
func TestViewWaitsForReplacementsOfCompactedRecords(t *testing.T) {
	run(t, 1, stele.TopicConfig{Compact: true}, func(t *testing.T, f *fixture) {
		f.put("fills the read-ahead", make([]byte, 600<<10))
		f.put("a", []byte("a1"))
		f.put("b", []byte("b1"))
		r := f.open(allOrders)
		result := start(f.Ctx, r)
		time.Sleep(time.Second)

		f.put("c", []byte("c1"))
		f.put("a", []byte("a2"))
		require.NoError(t, f.Node(0).CompactTopic(f.Ctx, "orders"))
		v := follow(f.Ctx, r, time.Second)
		require.NoError(t, <-result)
		require.Equal(t, "a2", v.get("a"))
	})
}

func TestWaitEndsWithItsLastRecord(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		want := f.write("orders", 2, 0)
		r := f.open(allOrders)
		result := start(f.Ctx, r)
		time.Sleep(5 * time.Second)

		f.write("orders", 5, 0)
		v := follow(f.Ctx, r, time.Second)
		require.NoError(t, <-result)
		synctest.Wait()
		require.ElementsMatch(t, want, slices.Collect(maps.Values(v.values)))
	})
}

func TestWaitNeedsARunningLoop(t *testing.T) {
	run(t, 1, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		r := f.open(allOrders)
		require.ErrorIs(t, r.WaitCaughtUp(f.Within(5*time.Second)), context.DeadlineExceeded, "before the first loop")

		f.write("orders", 1, 0)
		result := start(context.Background(), r)
		f.read(r, 1)
		err := <-result
		require.ErrorContains(t, err, "the loop over Records has ended")
		require.ErrorIs(t, err, stele.ErrRetry)

		loop, stop := context.WithCancel(f.Ctx)
		follow(loop, r, 0)
		synctest.Wait()
		require.NoError(t, r.WaitCaughtUp(f.Ctx), "a new loop is done with the record at which the last one broke")

		stop()
		synctest.Wait()
		require.ErrorContains(t, r.WaitCaughtUp(context.Background()), "has ended", "although no record is missing")

		f.write("orders", 2, 0)
		f.read(r, 1)
		result = start(f.Ctx, r)
		time.Sleep(100 * time.Millisecond)
		follow(f.Ctx, r, time.Second)
		require.NoError(t, <-result, "a short break is no failure")

		f.write("orders", 1, 0)
		result = start(f.Ctx, r)
		synctest.Wait()
		r.Close()
		require.ErrorIs(t, <-result, stele.ErrClosed)
		require.ErrorIs(t, r.WaitCaughtUp(f.Ctx), stele.ErrClosed)

		bounded := f.open(stele.TopicReaderConfig{Topics: orders, StopAtEnd: true})
		require.ErrorAs(t, bounded.WaitCaughtUp(f.Ctx), new(*stele.InvalidError))
	})
}

func TestCutOffViewNeverCatchesUp(t *testing.T) {
	run(t, 3, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.Allow(5 * time.Minute)
		cut := f.Leader("orders", 0)
		f.Use(f.Node((cut + 1) % 3))
		v := f.viewOn(f.Node(cut), allOrders)
		require.Empty(t, f.caughtUp(v))

		f.Partition(cut)
		require.ErrorIs(t, v.WaitCaughtUp(f.Within(time.Second)), context.DeadlineExceeded)
		patient := start(f.Ctx, v.TopicReader)
		want := f.write("orders", 2, 0)
		require.ErrorIs(t, v.WaitCaughtUp(context.Background()), stele.ErrRetry)

		f.Heal()
		require.NoError(t, <-patient)
		require.ElementsMatch(t, want, f.caughtUp(v))
	})
}

// A spy counts the calls of some methods. While hold is set, it withholds their responses.
type spy struct {
	transport.Transport
	*spying
}

type spying struct {
	method string
	calls  atomic.Int64
	hold   atomic.Pointer[chan struct{}]
}

func (s spy) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	response, err := s.Transport.Call(ctx, to, method, req)
	if method == s.method {
		s.calls.Add(1)
		if hold := s.hold.Load(); hold != nil {
			<-*hold
		}
	}
	return response, err
}

func TestCallersShareOnlyLaterRequests(t *testing.T) {
	offsets := &spying{method: "topic.offsets"}
	run(t, 2, stele.TopicConfig{Replicas: 1}, func(t *testing.T, f *fixture) {
		v := f.viewOn(f.Node(1-f.Leader("orders", 0)), allOrders)
		require.Empty(t, f.caughtUp(v))
		synctest.Wait()

		hold := make(chan struct{})
		offsets.hold.Store(&hold)
		offsets.calls.Store(0)
		impatient, leave := context.WithCancel(f.Ctx)
		first := start(impatient, v.TopicReader)
		f.Until("the first request has its response", func() bool { return offsets.calls.Load() == 1 })

		want := f.write("orders", 30, 0)
		var callers sync.WaitGroup
		for range 50 {
			callers.Go(func() {
				assert.NoError(t, v.WaitCaughtUp(f.Ctx))
				assert.Equal(t, want[29], v.get(want[29]))
			})
		}
		synctest.Wait()
		leave()
		require.ErrorIs(t, <-first, context.Canceled)

		close(hold)
		callers.Wait()
		require.EqualValues(t, 2, offsets.calls.Load())
	}, func(cfg *stele.Config) { cfg.Transport = spy{cfg.Transport, offsets} })
}

// The node holds the only replica, so the partition responds although the node is cut off.
func TestViewOfReplacedTopicNeverCatchesUp(t *testing.T) {
	run(t, 3, stele.TopicConfig{Replicas: 1}, func(t *testing.T, f *fixture) {
		f.Allow(5 * time.Minute)
		holder := f.Leader("orders", 0)
		other := f.Node((holder + 1) % 3)
		want := f.write("orders", 1, 0)
		local, remote := f.viewOn(f.Node(holder), allOrders), f.viewOn(other, allOrders)
		require.Equal(t, want, f.caughtUp(local))

		f.Partition(holder)
		require.ErrorIs(t, local.WaitCaughtUp(f.Within(3*time.Second)), stele.ErrRetry)
		f.Heal()

		require.NoError(t, other.DeleteTopic(f.Ctx, "orders"))
		f.Create("orders", stele.TopicConfig{})
		for i, v := range []*view{local, remote} {
			err := v.WaitCaughtUp(f.Ctx)
			require.ErrorIs(t, err, stele.ErrTopicDeleted, fmt.Sprint("view ", i))
			require.Equal(t, http.StatusServiceUnavailable, stele.HTTPStatus(err))
		}
	})
}

func TestCaughtUpBesideAFullFollower(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 3, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		f.Via = f.Leader("orders", 0)
		full := (f.Via + 1) % 3
		views := map[string]*view{
			"client":        f.viewOn(f.Connect(), stele.TopicReaderConfig{Topics: orders}),
			"full follower": f.viewOn(f.Node(full), stele.TopicReaderConfig{Topics: orders}),
		}

		// Large records use up the follower's reserve, after which it takes no more.
		f.FillDisk(full)
		noise := stele.Record{Value: make([]byte, 64<<10)}
		_, _ = rand.NewChaCha8([32]byte{}).Read(noise.Value)
		for range 60 {
			f.Write("orders", 0, noise)
			time.Sleep(100 * time.Millisecond)
		}

		for i := range 10 {
			time.Sleep(7 * time.Second)
			f.Write("orders", 0, stele.Record{Key: []byte("k"), Value: fmt.Append(nil, i)})

			for name, v := range views {
				limit := 100 * time.Millisecond
				if i == 0 {
					limit = time.Second // the follower finds out that it is behind
				}
				require.NoError(t, v.WaitCaughtUp(f.Within(limit)), "%s, record %d", name, i)
				require.Equal(t, fmt.Sprint(i), v.get("k"))
			}
		}

		f.Via = full
		require.Less(t, f.Replica("orders").HighWatermark, stele.Offset(60), "the follower was behind")
	}, func(cfg *stele.Config) {
		cfg.DiskReserve = 16 << 20
		cfg.JournalBytes = 256 << 10
	})
}

func TestASecondCallerWaitsOneCallTimeout(t *testing.T) {
	const callTimeout = 10 * time.Second
	run(t, 3, stele.TopicConfig{}, func(t *testing.T, f *fixture) {
		v := f.viewOn(f.Node(0), stele.TopicReaderConfig{Topics: orders})
		f.caughtUp(v)
		f.Partition(0)

		first := start(context.Background(), v.TopicReader)
		time.Sleep(time.Second)
		began := time.Now()
		err := v.WaitCaughtUp(context.Background())
		require.InDelta(t, callTimeout, time.Since(began), float64(time.Second))

		for _, err := range []error{err, <-first} {
			require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
			require.NotErrorIs(t, err, stele.ErrClosed)
		}
	}, func(cfg *stele.Config) { cfg.CallTimeout = callTimeout })
}
