package statehost_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/producer/forward"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

const roundTrip = 2 * time.Millisecond

// A rig is three members on a network that observes the writes to stores.
type rig struct {
	*feature.Fixture
	net *transport.Network

	fetches atomic.Int64 // requests for the result of a command
	asks    atomic.Int64 // forward requests that want outputs
	applied atomic.Int64 // acknowledgements in the format with outputs
	delayed atomic.Int64 // forward requests that took over three round trips
	longest atomic.Int64 // duration of a forward request
	largest atomic.Int64 // size of a response to one

	lose  atomic.Pointer[func()]            // called once, instead of delivering an acknowledgement
	stall atomic.Pointer[func(int, string)] // called by each copy of an echo store before it applies a command
}

func withRig(t *testing.T, test func(*rig), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		r := &rig{Fixture: feature.On(t, nil), net: transport.NewNetwork(1, nil)}
		configure = append(configure, func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond })
		connect := func(name, _ string) transport.Transport { return observed{r.net.Transport(name + ":1"), r} }
		r.Cluster = topictest.StartOn(t, 3, connect, configure...)
		r.net.SetFaults(transport.Faults{MinLatency: roundTrip / 2, MaxLatency: roundTrip / 2})
		test(r)
	})
}

type observed struct {
	transport.Transport
	rig *rig
}

func (o observed) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	r := o.rig
	if method == "topic.request" {
		const opResult = 1
		if _, id, body, _ := wire.DecodeAddress(req); ext.ID(id) == ext.Stores && body[1] == opResult {
			r.fetches.Add(1)
		}
	}
	if method != forward.MethodForward {
		return o.Transport.Call(ctx, to, method, req)
	}

	request := must(forward.DecodeRequest(req))
	if request.WantOutputs {
		r.asks.Add(1)
	}

	began := time.Now()
	response, err := o.Transport.Call(ctx, to, method, req)
	if err != nil {
		return nil, err
	}
	if lost := r.lose.Swap(nil); lost != nil {
		(*lost)()
		return nil, transport.ErrInterrupted
	}

	took := time.Since(began)
	if took > 3*roundTrip {
		r.delayed.Add(1)
	}
	raise(&r.longest, int64(took))
	raise(&r.largest, int64(len(response)))
	for _, result := range must(forward.DecodeResults(response, len(request.Batches))) {
		if result.State == forward.Applied {
			r.applied.Add(1)
		}
	}
	return response, nil
}

func raise(most *atomic.Int64, to int64) {
	for old := most.Load(); old < to && !most.CompareAndSwap(old, to); {
		old = most.Load()
	}
}

// reset waits for work in progress, and forgets what was observed.
func (r *rig) reset() {
	virtual.Sleep(time.Second)
	for _, count := range []*atomic.Int64{&r.fetches, &r.asks, &r.applied, &r.delayed, &r.longest, &r.largest} {
		count.Store(0)
	}
}

// An echo is a store whose commands are "size text". It returns the command, padded to size bytes, and
// fails the test if it gets a command twice.
type echo struct {
	rig    *rig
	member int
	topic  string
	seen   map[string]bool
}

// echoKind is the only kind of topic for a state machine that members do not run by themselves.
const echoKind = "state"

func echoOf(command string) []byte {
	size, _, _ := strings.Cut(command, " ")
	return append([]byte(command), make([]byte, max(must(strconv.Atoi(size))-len(command), 0))...)
}

func (e echo) Apply(entry rsm.Entry) ([]byte, error) {
	if stall := e.rig.stall.Load(); stall != nil {
		(*stall)(e.member, e.topic)
	}

	command := string(entry.Command)
	assert.False(e.rig, e.seen[command], "%q is applied twice", command)
	e.seen[command] = true
	return echoOf(command), nil
}

func (echo) Snapshot() (io.WriterTo, error)                { return nil, errors.ErrUnsupported }
func (echo) Restore(io.Reader) error                       { return errors.ErrUnsupported }
func (echo) Position() ([]byte, error)                     { return nil, nil }
func (echo) Commit([]byte) error                           { return nil }
func (echo) Query(context.Context, []byte) ([]byte, error) { return nil, nil }
func (echo) Run(context.Context)                           {}
func (echo) Close() error                                  { return nil }

// An echoes is a client and members that run echo stores instead of the usual kinds.
type echoes struct {
	*rig
	client   *stele.Node
	members  []*stores.Service
	commands atomic.Int64
}

func withEchoes(t *testing.T, test func(*echoes)) {
	withRig(t, func(r *rig) {
		e := &echoes{rig: r}
		for i := range r.Len() {
			open := func(env stores.Env) (stores.Store, error) { return echo{r, i, env.Topic.Name, map[string]bool{}}, nil }
			cfg := stores.Config{FS: simfs.New(1), Dir: "echo", Kinds: []stores.Kind{{Name: echoKind, Open: open}}}
			e.members = append(e.members, stores.NewService(r.Node(i).Internals().Topics, cfg))
		}

		e.client = r.Connect()
		test(e)
	})
}

// open returns the client's handle of a store whose leader it has found.
func (e *echoes) open(name string) *stores.Handle {
	h := must(e.client.Internals().States.Stores().Open(e.Ctx, echoKind, name, 0))
	virtual.Sleep(time.Second)
	e.write(h, 0)
	e.reset()
	return h
}

func (e *echoes) command(size int) string { return fmt.Sprint(size, " ", e.commands.Add(1)) }

// write proposes a new command, and checks its result.
func (e *echoes) write(h *stores.Handle, size int) {
	command := e.command(size)
	result, err := h.Propose(e.Ctx, []byte(command))
	assert.NoError(e, err)
	assert.True(e, bytes.Equal(echoOf(command), result), "%q got %.20q", command, result)
}

// writeAll proposes a command for each size at once.
func (e *echoes) writeAll(h *stores.Handle, sizes ...int) {
	var writers sync.WaitGroup
	for _, size := range sizes {
		writers.Go(func() { e.write(h, size) })
	}
	writers.Wait()
}

// slowLeader calls wait before the leader's copy of a store applies a command.
func (e *echoes) slowLeader(h *stores.Handle, wait func()) {
	leader := e.Leader(h.Topic(), 0)
	e.stall.Store(new(func(member int, topic string) {
		if member == leader && topic == h.Topic() {
			wait()
		}
	}))
}

func TestEachCallerOfABatchGetsItsOwnResultWithTheAcknowledgement(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		h := e.open("a")

		// The callers that give up leave gaps, before their batch is sent and while it is in flight.
		var writers sync.WaitGroup
		for i := range 30 {
			writers.Go(func() {
				for range 5 {
					if i%3 > 0 {
						e.write(h, 0)
						continue
					}

					// A deadline this short would keep the batch from asking for outputs.
					ctx, cancel := context.WithCancel(e.Ctx)
					time.AfterFunc(time.Duration(i+1)*roundTrip/20, cancel)
					_, err := h.Propose(ctx, []byte(e.command(0)))
					assert.ErrorIs(e, err, context.Canceled)
				}
			})
		}
		writers.Wait()
		require.Zero(e, e.fetches.Load())
		require.Zero(e, e.delayed.Load())
	})
}

func TestLargeResultsAreFetched(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		h := e.open("a")
		e.write(h, 1<<20)
		require.EqualValues(e, 1, e.fetches.Load())

		e.reset()
		sizes := []int{0, 20 << 10, 20 << 10, 0, 20 << 10, 20 << 10, 20 << 10, 0, 20 << 10, 20 << 10, 20 << 10}
		e.writeAll(h, sizes...)
		require.Less(e, e.fetches.Load(), int64(len(sizes)))
		require.Less(e, e.largest.Load(), int64(65<<10))
	})
}

func TestAStuckCopyOnTheLeaderDelaysOneAcknowledgement(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		e.Create("orders", stele.TopicConfig{Partitions: 3})
		producer := must(e.client.NewProducer(stele.ProducerConfig{}))
		produce := func() {
			for partition := range uint32(3) {
				e.OK(producer.ProduceTo(e.Ctx, "orders", partition, stele.Record{}))
			}
		}
		produce()

		h := e.open("stuck")
		neighbor := e.open("neighbor")
		for i := 0; e.Leader(neighbor.Topic(), 0) != e.Leader(h.Topic(), 0); i++ {
			neighbor = e.open(fmt.Sprint("neighbor", i))
		}

		stuck, resume := context.WithCancel(e.Ctx)
		defer resume()
		e.slowLeader(h, func() { <-stuck.Done() })
		var first sync.WaitGroup
		first.Go(func() { e.write(h, 0) })
		virtual.Sleep(2 * roundTrip)

		// The first acknowledgement is waiting for the copy now.
		e.write(neighbor, 0)
		produce()
		require.Zero(e, e.fetches.Load())
		require.Zero(e, e.delayed.Load())

		first.Wait()
		began := time.Now()
		for range 10 {
			e.write(h, 0)
		}
		require.LessOrEqual(e, time.Since(began), 10*3*roundTrip)
		require.EqualValues(e, 1, e.delayed.Load())
		require.Less(e, time.Duration(e.longest.Load()), 50*time.Millisecond)

		// One prompt batch restores the shortcut.
		resume()
		e.write(h, 0)
		e.reset()
		e.write(h, 0)
		require.Zero(e, e.fetches.Load())
	})
}

func TestASlowCopyOnTheLeaderIsNotAwaitedAgainWhenItHasCaughtUp(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		h := e.open("a")
		e.slowLeader(h, func() { time.Sleep(100 * time.Millisecond) })
		for range 5 {
			e.write(h, 0)
			virtual.Sleep(200 * time.Millisecond)
		}
		require.EqualValues(e, 1, e.delayed.Load())
	})
}

// The copy is just fast enough to be awaited each time, which these calls cannot afford.
func TestASlowCopyOnTheLeaderFailsNoCallWithLittleTime(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		const lag = 28 * time.Millisecond
		h := e.open("a")
		e.slowLeader(h, func() { time.Sleep(lag) })

		for range 5 {
			command := e.command(0)
			result, err := h.Propose(e.Within(lag), []byte(command))
			require.NoError(e, err)
			require.Equal(e, echoOf(command), result)
			virtual.Sleep(2 * lag)
		}

		// A call with time for the wait still gets its result with the acknowledgement.
		e.reset()
		e.OK(h.Propose(e.Within(100*time.Millisecond), []byte(e.command(0))))
		require.Zero(e, e.fetches.Load())
	})
}

func TestARepeatedBatchGetsTheResultsOfTheFirst(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		h := e.open("a")
		other := must(e.members[0].Open(e.Ctx, echoKind, "a", 0))
		e.lose.Store(new(func() { e.write(other, 0) }))
		e.writeAll(h, 0, 0, 0, 0)
		require.Nil(e, e.lose.Load())
		require.Zero(e, e.fetches.Load())

		// The next leader has the results as well.
		leader := e.Node(e.Leader(h.Topic(), 0))
		e.lose.Store(new(leader.Abort))
		e.writeAll(h, 0, 0, 0, 0)
		require.Nil(e, e.lose.Load())
		require.Zero(e, e.fetches.Load())
	})
}

// The requests of a member with a copy are those of release 0.8.0, which could not read outputs.
func TestOutputsAreSentOnlyOnRequest(t *testing.T) {
	withEchoes(t, func(e *echoes) {
		e.open("a")
		for _, member := range e.members {
			e.write(must(member.Open(e.Ctx, echoKind, "a", 0)), 0)
		}
		require.NotZero(e, e.largest.Load())
		require.Zero(e, e.asks.Load())
		require.Zero(e, e.applied.Load())
	})
}

func TestEveryKindOfStoreGivesAClientItsResults(t *testing.T) {
	withRig(t, func(r *rig) {
		r.Create("due", stele.TopicConfig{})
		client := r.Connect()
		store := must(kv.Open(r.Ctx, client, "a", kv.Config{}))
		leases := must(lease.Open(r.Ctx, client, "a", lease.Config{}))
		scheduler := must(schedule.Open(r.Ctx, client, "a", schedule.Config{}))
		r.reset()

		first := must(store.Create(r.Ctx, "key", nil))
		second := must(store.Update(r.Ctx, "key", nil, first))
		require.Equal(r, &kv.ConflictError{Key: "key", Expected: first, Actual: second}, feature.ErrOf(store.Update(r.Ctx, "key", nil, first)))
		require.Equal(r, second, must(store.Get(r.Ctx, "key")).Revision)

		held := must(leases.TryAcquire(r.Ctx, "lock", lease.Options{}))
		require.ErrorIs(r, feature.ErrOf(leases.TryAcquire(r.Ctx, "lock", lease.Options{})), lease.ErrHeld)
		require.Equal(r, held.Token(), must(leases.Holder(r.Ctx, "lock")).Token)
		require.NoError(r, held.Release(r.Ctx))

		item := schedule.Item{ID: "x", Topic: "due", After: time.Hour}
		require.True(r, must(scheduler.AddIfAbsent(r.Ctx, item)))
		require.False(r, must(scheduler.AddIfAbsent(r.Ctx, item)))
		require.True(r, must(scheduler.Cancel(r.Ctx, "x")))

		require.Zero(r, r.fetches.Load())
	})
}

// Fetching a result needs the right to write to the store, and so does a batch that gets outputs.
func TestOnlyAClientThatMayWriteGetsOutputs(t *testing.T) {
	rules := must(auth.ParseRules("client-0 store:a write\nclient-1 store:a read\nclient-1 store:b write"))
	withRig(t, func(r *rig) {
		r.OK(kv.Open(r.Ctx, r.Node(0), "a", kv.Config{}))
		writer := must(kv.Open(r.Ctx, r.Connect(), "a", kv.Config{}))
		reader := must(kv.Open(r.Ctx, r.Connect(), "a", kv.Config{}))
		r.reset()

		require.ErrorAs(r, feature.ErrOf(reader.Put(r.Ctx, "key", nil)), new(*stele.DeniedError))
		require.EqualValues(r, 1, r.asks.Load())
		require.Zero(r, r.applied.Load())

		// A denial does not mean that the member is of an older release.
		require.Error(r, feature.ErrOf(reader.Put(r.Ctx, "key", nil)))
		require.EqualValues(r, 2, r.asks.Load())

		r.OK(writer.Put(r.Ctx, "key", nil))
		require.EqualValues(r, 1, r.applied.Load())
		require.Zero(r, r.fetches.Load())
	}, func(cfg *stele.Config) { cfg.Authorize = rules.Authorize })
}
