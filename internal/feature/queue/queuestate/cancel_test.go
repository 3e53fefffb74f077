package queuestate

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func (p *partition) cancel(q *Queue, at Slot) OpResult {
	return p.do(Op{Kind: Cancel, Queue: q.ID, Items: []Item{{Offset: at.Offset}}, Wait: at.Due, Token: Token{Sequence: q.Shelf.ID}})
}

// Records are snoozed, moved to disk and back, and canceled at every stage.
func TestACanceledRecordIsNeverDelivered(t *testing.T) {
	const records = 30
	for seed := range uint64(20) {
		rng, p := rand.New(rand.NewPCG(seed, 0)), newPartition(t, records)
		p.command.Format = V3
		q := p.create("q")
		var store []Task
		var want Totals
		due, done := map[storage.Offset]Millis{}, map[storage.Offset]bool{}
		for step := 0; len(done) < records || len(q.tombstones) > 0; step++ {
			require.Less(t, step, 10_000, "seed %d", seed)
			p.command.Now += Millis(rng.IntN(5))
			switch o := storage.Offset(rng.IntN(records)); rng.IntN(6) {
			case 0:
				for _, c := range new(Schedule).Peek(q, p.command.Start, records, 3) {
					r := p.do(Op{Kind: Lease, Queue: q.ID, Items: []Item{{Offset: c.Offset}}})
					if done[c.Offset] {
						require.Zero(t, r.Attempts[0], "seed %d", seed)
						continue
					}
					require.True(t, p.Now >= due[c.Offset] && r.Attempts[0] == 1, "seed %d", seed)
					op := Op{Kind: Snooze, Queue: q.ID, Items: []Item{{c.Offset, r.Token}}, Wait: Millis(1 + rng.IntN(100))}
					due[c.Offset] = p.Now + op.Wait
					if rng.IntN(4) == 0 {
						op.Kind, done[c.Offset] = Ack, true
						want.Acked++
					}
					p.do(op)
				}
			case 1:
				p.do(Op{Kind: Park, Queue: q.ID, Items: items(q.Delayed(0))})
			case 2:
				for _, task := range q.Parking() {
					task.Body = "body"
					if !slices.Contains(store, task) {
						store = append(store, task)
					}
				}
				if rng.IntN(2) == 0 { // otherwise the store has them, and the queue does not know yet
					p.do(Op{Kind: Parked, Queue: q.ID, Items: items(q.Parking())})
				}
			case 3:
				slices.SortFunc(store, func(a, b Task) int { return a.Compare(b.Slot) })
				p.do(Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: store})
			case 4:
				at := Slot{due[o], o}
				if done[o] && !q.HasTombstone(o) {
					at.Due = 0 // the leader does not find it on disk
				}
				r := p.cancel(q, at)
				if r.Err != nil {
					require.True(t, done[o] || slices.Contains(items(q.Parking()), Item{Offset: o}), "seed %d", seed)
				} else {
					require.Equal(t, done[o], r.Verdicts[0] == Gone, "seed %d", seed)
					if !done[o] {
						done[o] = true
						want.Canceled++
					}
				}
			}
			p.command.Start = q.Oldest()
			require.EqualValues(t, records-len(done), q.Counts(records).Depth, "seed %d", seed)
		}
		require.Equal(t, want, q.Totals)
	}
}

func TestTombstonesAreBoundedAndEndWithTheirRecords(t *testing.T) {
	p := newPartition(t, 1<<20)
	p.command.Format = V3
	q := p.create("q")
	for o := range storage.Offset(maxTombstones) {
		q.tombstones = append(q.tombstones, o)
	}
	require.ErrorIs(t, p.cancel(q, Slot{Offset: 1 << 19}).Err, errTombstones)
	p.command.Start = maxTombstones + 5
	require.NoError(t, p.cancel(q, Slot{Offset: 1 << 19}).Err)
	require.Equal(t, Totals{Removed: 5, Canceled: 1}, q.Totals)
	p.do(Op{Kind: Replay, Queue: q.ID, Definitions: []Definition{{}}})
	require.Empty(t, q.tombstones)
}

func TestAPauseStopsALeaseThatWasChosenBeforeIt(t *testing.T) {
	p := newPartition(t, 10)
	p.command.Format = V2
	q := p.create("q")
	require.ErrorIs(t, p.do(Op{Kind: Pause, Queue: q.ID}).Err, ErrMalformed, "as in the release that has only V2")
	p.command.Format = V3
	p.do(Op{Kind: Pause, Queue: q.ID})
	require.Empty(t, p.lease(q, 0))
	p.do(Op{Kind: Unpause, Queue: q.ID})
	require.Len(t, p.lease(q, 0), 1)
}

// canceledSample returns a paused queue with a snoozed record and two tombstones, and a command that adds one.
func canceledSample(t testing.TB) (state, command []byte) {
	p := newPartition(t, 10)
	p.command = Command{Format: V3, Wall: 500}
	q := p.create("q")
	p.do(Op{Kind: Snooze, Queue: q.ID, Items: p.lease(q, 0, 1, 2), Wait: 50})
	parked := items(q.Delayed(0)[:2])
	p.do(Op{Kind: Park, Queue: q.ID, Items: parked})
	p.do(Op{Kind: Parked, Queue: q.ID, Items: parked})
	p.do(Op{Kind: Pause, Queue: q.ID})
	p.cancel(q, Slot{Offset: 7})
	p.cancel(q, Slot{50, 0})
	require.Equal(t, Counts{Depth: 8, Delayed: 2}, q.Counts(10))
	p.command.Ops[0].Items[0].Offset = 1
	return p.Append(nil), p.command.Encode()
}

func TestGoldenCanceled(t *testing.T) {
	requireGolden(t, "testdata/canceled-v3.golden", canceledSample)
}
