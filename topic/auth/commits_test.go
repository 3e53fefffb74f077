package auth_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

// A writer is a client that may write the stores "s" and the topic "open", but not the topics "shut" and "barred".
type writer struct {
	*cluster
	store     *kv.Store
	scheduler *schedule.Scheduler
	own       *kv.Store // the same store on a member
}

func withWriter(t *testing.T, size int, test func(*writer)) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, size)
		for _, name := range []string{"open", "shut", "barred"} {
			c.Create(name, stele.TopicConfig{Replicas: 1})
		}
		w := &writer{cluster: c, own: must(kv.Open(c.Ctx, c.nodes[0], "s", kv.Config{}))}
		c.OK(schedule.Open(c.Ctx, c.nodes[0], "s", schedule.Config{}))
		c.rules("worker store:s,topic:open write\nworker topic:shut,topic:barred describe")

		// With a delay, calls collect into batches.
		cfg := c.config("worker")
		cfg.Dialer = c.net.DialFrom("worker:1")
		c.net.SetLink("worker:1", pipenet.Link{Delay: 5 * time.Millisecond, BitsPerSecond: 1e10})

		client := c.connect(cfg)
		w.store = must(kv.Open(c.Ctx, client, "s", kv.Config{}))
		w.scheduler = must(schedule.Open(c.Ctx, client, "s", schedule.Config{}))
		test(w)
	})
}

// commit writes a key, and a record with the key as its value.
func (w *writer) commit(ctx context.Context, topic, key string, value []byte) error {
	return errOf(w.store.Commit(ctx, kv.Put(key, value), kv.Produce(topic, stele.Record{Value: []byte(key)})))
}

// checkResult checks that a write to a topic was denied if, and only if, the topic is not "open".
func (w *writer) checkResult(topic string, err error) {
	var denied *stele.DeniedError
	if topic == "open" {
		assert.NoError(w, err)
	} else if assert.ErrorAs(w, err, &denied) {
		assert.Equal(w, "write topic:"+topic, describe(denied.Access))
		assert.Equal(w, stele.OutcomeRefused, stele.OutcomeOf(err))
	}
}

func (w *writer) keys(prefix string) (all []string) {
	for e, err := range w.own.All(w.Ctx, prefix) {
		require.NoError(w, err)
		all = append(all, e.Key)
	}
	return all
}

// A store asks the job's partition for its eras.
func TestTheRightsOfAWorkerSufficeToMarkItsJob(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		c.Create("emails", stele.TopicConfig{})
		c.OK(c.nodes[0].EnsureQueue(c.Ctx, "emails", "sender", stele.QueueConfig{}))
		c.OK(kv.Open(c.Ctx, c.nodes[0], "s", kv.Config{}))
		c.Write("emails", 0, stele.Record{})
		c.rules("worker queue:emails/sender read\nworker store:s view,write")

		client := c.connect(c.config("worker"))
		job := must(must(client.OpenQueue(c.Ctx, "emails", "sender")).Receive(c.Ctx, 1))[0]
		require.NoError(t, must(kv.Open(c.Ctx, client, "s", kv.Config{})).Once(c.Ctx, job, "count", func(_ context.Context, tx *kv.Tx) error {
			return tx.Add(kv.Add("sent", 1))
		}))
	})
}

// The sum would show the key's value.
func TestAnAdditionNeedsTheRightToView(t *testing.T) {
	withWriter(t, 1, func(w *writer) {
		var denied *stele.DeniedError
		require.ErrorAs(t, errOf(w.store.Commit(w.Ctx, kv.Add("n", 1))), &denied)
		require.Equal(t, "read kv:s", describe(denied.Access))
		require.Empty(t, w.keys(""))

		w.rules("worker store:s view,write")
		w.Until("the addition is allowed", func() bool { return errOf(w.store.Commit(w.Ctx, kv.Add("n", 1))) == nil })
	})
}

func TestADenialFailsNoOtherWriteOfItsClient(t *testing.T) {
	withWriter(t, 1, func(w *writer) {
		topics := []string{"open", "shut", "open", "barred", "open"}
		var calls sync.WaitGroup
		var allowed []string
		for i := range 100 {
			topic := topics[i%len(topics)]
			key := fmt.Sprintf("commit/%03d", i)
			if topic == "open" {
				allowed = append(allowed, key)
			}

			timer := schedule.Item{Topic: topic, After: time.Hour}
			calls.Go(func() { w.checkResult(topic, w.commit(w.Ctx, topic, key, nil)) })
			calls.Go(func() { w.checkResult(topic, w.scheduler.Add(w.Ctx, timer)) })
			calls.Go(func() { assert.NoError(w, errOf(w.store.Create(w.Ctx, fmt.Sprint("plain/", i), nil))) }) // a repeat would conflict
		}
		calls.Wait()

		require.Equal(w, allowed, w.keys("commit/"))
		require.Len(w, w.keys("plain/"), 100)
		require.ElementsMatch(w, allowed, strings.Fields(w.Text("open")))
		require.Empty(w, w.Text("shut")+w.Text("barred"))
		require.EqualValues(w, len(allowed), must(must(schedule.Open(w.Ctx, w.nodes[0], "s", schedule.Config{})).Status(w.Ctx)).Waiting)
		require.Less(w, w.denials(), uint64(20), "the calls are not tried one by one")
	})
}

// Large commits fill batches of their own, which share requests and are in flight together.
func TestAClientThatKeepsBeingDeniedStillWrites(t *testing.T) {
	for _, size := range longtest.Pick([]int{0, 70 << 10}, []int{0, 70 << 10, 600 << 10}) {
		withWriter(t, 1, func(w *writer) {
			ctx, cancel := context.WithCancel(w.Ctx)
			var denied sync.WaitGroup
			for i := range 4 {
				denied.Go(func() {
					for topic := []string{"shut", "barred"}[i%2]; ctx.Err() == nil; {
						w.checkResult(topic, w.commit(w.Ctx, topic, "denied", make([]byte, size)))
						time.Sleep(time.Duration(i) * 3 * time.Millisecond)
					}
				})
			}

			var allowed []string
			for i := range 10 {
				allowed = append(allowed, fmt.Sprint(i))
				assert.NoError(w, w.commit(w.Within(time.Second), "open", allowed[i], make([]byte, i%2*size)))
			}
			cancel()
			denied.Wait()

			require.Equal(w, allowed, w.keys(""))
			require.Equal(w, allowed, strings.Fields(w.Text("open")))
		})
	}
}

// The first attempt of a batch is appended, and its response is lost. The second is denied.
func TestADenialDoesNotRefuseACommitThatMayBeWritten(t *testing.T) {
	withWriter(t, 1, func(w *writer) {
		require.NoError(w, w.commit(w.Ctx, "open", "first", nil))
		time.Sleep(2 * time.Second)

		var once sync.Once
		revoked := time.Now().Add(time.Second)
		w.authorize(func(_ context.Context, a auth.Access) bool {
			if a.Topic != "open" || a.Operation != auth.Write {
				return true
			}
			once.Do(func() { w.net.Stall("worker:1", 5*time.Second) })
			return time.Now().Before(revoked)
		})

		err := w.commit(w.Ctx, "open", "second", nil)
		require.Equal(w, stele.OutcomeUnknown, stele.OutcomeOf(err), err)
		require.NotErrorAs(w, err, new(*stele.DeniedError))
		require.ErrorContains(w, err, "access denied")
		w.OK(w.store.Create(w.Ctx, "third", nil))
		require.Equal(w, []string{"first", "second", "third"}, w.keys(""))
		require.Equal(w, "first second", w.Text("open"))
	})
}

// Denials meet batches whose outcome is unknown, and calls that give up.
func TestOutcomesAreTrueAmongDenialsAndStalls(t *testing.T) {
	for seed := range longtest.Pick[uint64](1, 30) {
		withWriter(t, 1, func(w *writer) {
			var results sync.Map
			var calls sync.WaitGroup
			for caller := range uint64(8) {
				random := rand.New(rand.NewPCG(seed, caller))
				calls.Go(func() {
					for i := range 15 {
						if random.IntN(20) == 0 {
							w.net.Stall("worker:1", time.Duration(random.IntN(4000))*time.Millisecond)
						}
						time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)

						topic := []string{"open", "open", "shut"}[random.IntN(3)]
						key := fmt.Sprint(topic, "/", caller, "/", i)
						timeout := []time.Duration{30 * time.Millisecond, time.Minute, time.Minute}[random.IntN(3)]
						results.Store(key, w.commit(w.Within(timeout), topic, key, make([]byte, random.IntN(2)*70<<10)))
					}
				})
			}
			calls.Wait()

			// It follows all that the client still sends.
			revision := must(w.store.Put(w.Ctx, "last", nil))
			require.NoError(w, w.store.Wait(w.Ctx, revision))
			written := w.keys("open/")
			require.ElementsMatch(w, written, strings.Fields(w.Text("open")))
			require.Empty(w, w.keys("shut/"))

			for key, result := range results.Range {
				err, _ := result.(error)
				if err == nil || stele.OutcomeOf(err) != stele.OutcomeUnknown {
					require.Equal(w, err == nil, slices.Contains(written, key.(string)), "seed %d, %s: %v", seed, key, err)
				}
				if strings.HasPrefix(key.(string), "open/") {
					require.NotErrorAs(w, err, new(*stele.DeniedError), "seed %d", seed)
				}
			}
		})
	}
}

func TestAWriterThatCannotReadWaitsForItsRecords(t *testing.T) {
	withWriter(t, 1, func(w *writer) {
		revision := must(w.store.Commit(w.Ctx, kv.Put("k", nil), kv.Produce("open", record)))
		require.NoError(w, w.store.Wait(w.Ctx, revision, "open"))
		require.Zero(w, w.denials(), "the commit has not given up its wait")
		require.Equal(w, "v", w.Text("open"))

		w.checkDenied("read kv:s", func() error { return errOf(w.store.Get(w.Ctx, "k")) })
		w.checkDenied("read kv:s", func() error { return first(w.store.Scheduler().All(w.Ctx)) })
	})
}

func TestRequestsOfAStoresWriter(t *testing.T) {
	withWriter(t, 2, func(w *writer) {
		const secret = "a secret"
		w.OK(w.own.Put(w.Ctx, secret, []byte(secret)))
		store, scheduler, shut := w.address(w.store.Topic(), 0), w.address(w.scheduler.Topic(), 0), w.address("shut", 0)
		worker := w.caller("worker", clientID)

		query := func(to wire.Address, q kvstate.Request) []byte {
			return slices.Concat(to.Append(nil, byte(ext.Stores)), binary.AppendUvarint([]byte{1, 3}, 0), q.Encode())
		}
		for kind := kvstate.RequestRevision; kind <= kvstate.RequestListKeysBack; kind++ {
			q := kvstate.Request{Type: kind, First: secret, Keys: []string{secret}, Limit: 10}
			require.Equal(w, "read schedule:s", worker.ask("topic.request", query(scheduler, q)), kind)

			if kind != kvstate.RequestArrival && kind != kvstate.RequestDelivered {
				require.Equal(w, "read kv:s", worker.ask("topic.request", query(store, q)), kind)
				continue
			}
			response, err := worker.tr.Call(w.Ctx, "node-1:1", "topic.request", query(store, q))
			require.NoError(w, err)
			require.NotContains(w, string(response), secret)
		}

		// Each command of the scheduler can travel alone, or in a commit with or without a time.
		toShut := []schedulestate.Item{{ID: "i", Topic: schedulestate.Topic{Incarnation: shut.Incarnation, Partitions: 1}}}
		toStore := []schedulestate.Item{{Topic: schedulestate.Topic{Incarnation: store.Incarnation, Partitions: 2}}}
		for i, inner := range []struct {
			command []byte
			denied  string
		}{
			{schedulestate.Cancel("i"), served},
			{schedulestate.Commit([]schedulestate.Item{{ID: "i"}}, 0), served},
			{schedulestate.Add(toShut), "write topic:shut"},
			{schedulestate.Put(toShut, 0, false), "write topic:shut"},
			{schedulestate.Commit(toShut, 0), "write topic:shut"},
			{schedulestate.Commit(toStore, 0), "manage cluster"},
			{schedulestate.Rebind(nil, nil), members},
			{schedulestate.Clear(), members},
		} {
			for _, c := range []kvstate.Command{
				{Type: kvstate.CommandSchedule, Schedule: inner.command},
				{Type: kvstate.CommandCommit, Schedule: inner.command},
				{Type: kvstate.CommandCommit, Schedule: inner.command, Checked: true, Now: 1},
			} {
				request := wire.EncodeProduce(store, 0, batchOf(store, rsm.CommandRecord(store.Incarnation, 0, c.Encode())))
				require.Equal(w, inner.denied, worker.ask("topic.produce", request), i)
			}
		}

		// The client refuses this itself, so that it cannot get a batch denied for a right that no topic names.
		denials := w.denials()
		require.Equal(w, stele.OutcomeRefused, stele.OutcomeOf(w.commit(w.Ctx, w.scheduler.Topic(), "k", nil)))
		require.Equal(w, denials, w.denials())
	})
}
