//go:build integration

package clienttest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
)

// producer returns a producer of the caller that has written one record to "t".
func (h *habit) producer(acks stele.Acks) *stele.Producer {
	p := must(h.caller.NewProducer(stele.ProducerConfig{Acks: acks}))
	must(p.Produce(h.Ctx, "t", record("first")))
	require.NoError(h, p.Flush(h.Ctx))
	return p
}

// strand cuts the caller off, and leaves 1,000 records in two of its producers.
func (h *habit) strand() *stele.Producer {
	async := h.producer(stele.AcksQuorum)
	early := h.producer(stele.AcksNone)
	h.cutOff()
	for i := range 500 {
		async.ProduceAsync(h.Ctx, "t", record(i), nil)
		must(early.Produce(h.Ctx, "t", record(i)))
	}
	return async
}

// shutDown starts Shutdown with a deadline that has passed, so that it does not wait for its turn to stop.
func (h *habit) shutDown() <-chan error {
	ctx := h.Within(0)
	result := make(chan error, 1)
	go func() { result <- h.caller.Shutdown(ctx) }()
	return result
}

func TestShutdownDeliversTheRecordsOfProducers(t *testing.T) {
	onMemberAndClient(t, 3, func(h *habit) {
		p := h.producer(stele.AcksQuorum)

		// A callback that calls Shutdown holds up the later callbacks, but not their records.
		result := make(chan error, 1)
		began := time.Now()
		p.ProduceAsync(h.Ctx, "t", record("second"), func(stele.Position, error) {
			for i := range 1000 {
				p.ProduceAsync(h.Ctx, "t", record(i), nil)
			}
			result <- h.caller.Shutdown(h.canceled())
		})
		require.NoError(h, <-result)
		require.Less(h, time.Since(began), 5*time.Second)

		h.Via = 1
		require.Equal(h, 1002, len(h.Read("t")))
	})
}

func TestShutdownDeliversAfterItsDeadline(t *testing.T) {
	onMemberAndClient(t, 3, func(h *habit) {
		p := h.strand()
		result := h.shutDown()
		virtual.Sleep(100 * time.Millisecond)
		require.ErrorIs(h, errOf(p.Produce(h.Ctx, "t", record("late"))), stele.ErrClosed)

		h.Heal()
		require.NotErrorIs(h, <-result, stele.ErrClosed)
		h.Via = 1
		require.Equal(h, 1002, len(h.Read("t")))
	})
}

func TestShutdownCountsWhatItCannotDeliver(t *testing.T) {
	for name, c := range map[string]struct {
		after time.Duration
		stop  func(*habit)
	}{
		"timeout": {4900 * time.Millisecond, func(*habit) { virtual.Sleep(200 * time.Millisecond) }},
		"Close":   {time.Second, func(h *habit) { _ = h.caller.Close(h.Within(0)) }},
		"Abort":   {time.Second, func(h *habit) { h.caller.Abort() }},
	} {
		t.Run(name, func(t *testing.T) {
			onMemberAndClient(t, 3, func(h *habit) {
				h.strand()
				result := h.shutDown()
				virtual.Sleep(c.after)
				require.NotEqual(h, stele.Closed, h.caller.Readiness().Code)

				c.stop(h)
				stopped := time.Now()
				err := <-result
				require.Less(h, time.Since(stopped), time.Second)
				require.ErrorContains(h, err, " 1000 record(s)")
				require.ErrorIs(h, err, stele.ErrClosed)
				require.Equal(h, stele.OutcomeUnknown, stele.OutcomeOf(err))
			})
		})
	}
}

func TestShutdownDoesNotWaitForTheLibrarysOwnWrites(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := startHabit(t, 1, true)
		store := must(kv.Open(h.Ctx, h.caller, "app", kv.Config{}))
		must(store.Put(h.Ctx, "key", nil))
		h.cutOff()
		require.ErrorIs(h, errOf(store.Put(h.Within(time.Second), "key", nil)), context.DeadlineExceeded)

		began := time.Now()
		require.NoError(h, h.caller.Shutdown(h.Ctx))
		require.Less(h, time.Since(began), time.Second)
	})
}

func TestAFailureThatNoCallbackReceivesIsReported(t *testing.T) {
	onMemberAndClient(t, 3, func(h *habit) {
		p := h.producer(stele.AcksQuorum)
		lost := func() float64 { return metric(h.callerMetrics, "stele_produce_lost_records_total") }

		p.ProduceAsync(h.Ctx, "t", record("stored"), nil)
		p.ProduceAsync(h.canceled(), "t", record("seen"), func(stele.Position, error) {})
		require.NoError(h, p.Flush(h.Ctx))
		require.Zero(h, lost(), "neither a success nor a failure with a callback counts")

		// One request ends before the call, and the others reach their deadline before their records are stored.
		p.ProduceAsync(h.canceled(), "t", record("early"), nil)
		h.cutOff()
		for i := range 199 {
			p.ProduceAsync(h.Within(50*time.Millisecond), "t", record(i), nil)
		}
		virtual.Sleep(100 * time.Millisecond)
		h.Heal()
		require.ErrorContains(h, p.Flush(h.Ctx), "200 record(s) failed")
		require.EqualValues(h, 200, lost())

		lines := h.callerLog.FilterMessageSnippet("has no callback").All()
		require.Len(h, lines, 8, "one each time that the total doubles")
		require.Contains(h, lines[7].ContextMap()["error"], "context deadline exceeded")

		must(p.Produce(h.Ctx, "t", record("a success does not hide them")))
		h.Allow(time.Minute)
		h.Until("the problem is listed", func() bool { return h.problem("records_dropped") != "" })
		require.Contains(h, h.problem("records_dropped"), "context deadline exceeded")
	})
}
