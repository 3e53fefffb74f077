package queuestate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
)

// Records are delayed, moved to disk and back, and retried early at every stage. Each is acknowledged
// once, and is not delivered before its time unless it was retried.
func TestRetriedTasksReturnOnce(t *testing.T) {
	const records = 20
	for seed := range longtest.Pick[uint64](5, 500) {
		rng, p := rand.New(rand.NewPCG(seed, 0)), newPartition(t, records)
		p.command.Format = V4
		q := p.create("q")
		q.MaxAttempts = 0

		var store []Task
		due, attempts, acked := map[storage.Offset]Millis{}, map[storage.Offset]uint32{}, map[storage.Offset]bool{}
		for step := 0; len(acked) < records || len(q.recalled) > 0; step++ {
			require.Less(t, step, 10_000, "seed %d", seed)
			p.command.Now += Millis(rng.IntN(3))

			switch o := storage.Offset(rng.IntN(records)); rng.IntN(7) {
			case 0:
				for _, c := range new(Schedule).Peek(q, p.command.Start, records, 3) {
					r := p.do(Op{Kind: Lease, Queue: q.ID, Items: []Item{{Offset: c.Offset}}})
					attempts[c.Offset]++
					require.True(t, !acked[c.Offset] && p.Now >= due[c.Offset] && r.Attempts[0] == attempts[c.Offset], "seed %d", seed)

					// Equal due times make a new slot collide with an obsolete one.
					op := Op{Kind: Nack, Queue: q.ID, Items: []Item{{c.Offset, r.Token}}, Wait: 200 - p.Now%200, Cause: "why"}
					due[c.Offset] = p.Now + op.Wait
					if rng.IntN(5) == 0 {
						op.Kind, acked[c.Offset] = Ack, true
					}
					p.do(op)
				}
			case 1:
				p.do(Op{Kind: Park, Queue: q.ID, Items: items(q.Delayed(0))})
			case 2:
				for _, task := range q.Parking() {
					task.Body = "body"
					store = append(slices.DeleteFunc(store, func(old Task) bool { return old.Slot == task.Slot }), task)
				}
				if rng.IntN(3) > 0 {
					p.do(Op{Kind: Parked, Queue: q.ID, Items: items(q.Parking())})
				}
			case 3:
				slices.SortFunc(store, func(a, b Task) int { return a.Compare(b.Slot) })
				p.do(Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: store})
			case 4, 5:
				if r := p.do(Op{Kind: Retry, Queue: q.ID, Items: []Item{{Offset: o}}, Shelf: q.Shelf.ID, Tasks: store}); r.Err == nil {
					require.True(t, r.Retried == 1 || due[o] <= p.Now || acked[o], "seed %d", seed)
					due[o] = 0
				}
			case 6:
				if rng.IntN(20) == 0 {
					p.do(Op{Kind: RetryAll, Queue: q.ID})
					require.True(t, q.Shelf.Next == 0 || q.Shelf.Due(p.Now), "seed %d", seed)
					clear(due)
				}
			}
			p.command.Start = q.Oldest()
			require.EqualValues(t, records-len(acked), q.Counts(records).Depth, "seed %d", seed)
		}
		require.Equal(t, Totals{Acked: records}, q.Totals)
	}
}

func TestATentativeLeaseCountsOnlyOnceItIsExtended(t *testing.T) {
	p := newPartition(t, 1)
	p.command.Format = V4
	q := p.create("q")
	lease := func() OpResult {
		p.command.Now += 100
		return p.do(Op{Kind: Lease, Queue: q.ID, Items: []Item{{}}, Wait: Cautious})
	}

	require.Nil(t, lease().Cautions)
	require.Equal(t, []Caution{Suspect}, lease().Cautions)
	var last OpResult
	for range 3 {
		last = lease()
		require.Equal(t, []Caution{RunAlone}, last.Cautions)
		require.Equal(t, []uint32{3}, last.Attempts)
	}

	p.do(Op{Kind: Extend, Queue: q.ID, Items: []Item{{0, last.Token}}, Wait: 100})
	lease()
	require.Equal(t, LapseCause, q.Failed[0].Cause)
}

func TestErrorsOfRetriesLeaveRoomForThoseOfDeadLetters(t *testing.T) {
	longtest.Skip(t)
	p := newPartition(t, MaxUnsettled)
	p.command.Format = V4
	cause := string(make([]byte, MaxCause))
	for i := range 2 {
		q := p.create(fmt.Sprint(i))
		p.do(Op{Kind: Nack, Queue: q.ID, Items: p.receive(q, MaxUnsettled), Wait: 50, Cause: cause})
	}
	require.Equal(t, maxRetryCauses, p.Queues[0].causes+p.Queues[1].causes)

	q := p.create("last")
	p.do(Op{Kind: Reject, Queue: q.ID, Items: p.receive(q, 1), Cause: cause})
	require.Equal(t, cause, q.Failed[0].Cause)
}

// retriedSample returns a state with an error, a tentative lease, a recalled slot and a shelf that is ahead, and
// a command that recalls another record.
func retriedSample(t testing.TB) (state, command []byte) {
	p := newPartition(t, 10)
	p.command = Command{Format: V4, Wall: 500}
	q := p.create("q")
	q.MaxAttempts = 2
	p.do(Op{Kind: Nack, Queue: q.ID, Items: p.lease(q, 0, 1, 2, 3)[:3], Wait: 500, Cause: "why"})
	tasks := q.Delayed(0)[:2]
	p.do(Op{Kind: Park, Queue: q.ID, Items: items(tasks)})
	p.do(Op{Kind: Parked, Queue: q.ID, Items: items(tasks)})

	p.command.Now = 100
	p.do(Op{Kind: Lease, Queue: q.ID, Items: []Item{{Offset: 3}}, Wait: Cautious})
	p.do(Op{Kind: RetryAll, Queue: q.ID})
	tasks[0].Body, tasks[1].Body = "first", "second"
	p.do(Op{Kind: Retry, Queue: q.ID, Items: items(tasks[:1]), Shelf: q.Shelf.ID, Tasks: tasks})
	require.Equal(t, Counts{Depth: 10, Leased: 1, Delayed: 1}, q.Counts(10))

	p.command.Ops[0].Items = items(tasks[1:])
	return p.Append(nil), p.command.Encode()
}

func TestGoldenRetried(t *testing.T) { requireGolden(t, "testdata/retried-v4.golden", retriedSample) }
