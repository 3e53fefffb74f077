package queuestate

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func items(tasks []Task) (all []Item) {
	for _, t := range tasks {
		all = append(all, Item{Offset: t.Offset})
	}
	return all
}

// Whatever steps are lost or repeated, each record is acknowledged once, not before its time.
func TestParkedTasksReturnOnce(t *testing.T) {
	const records = 30
	for seed := range uint64(20) {
		rng, p := rand.New(rand.NewPCG(seed, 0)), newPartition(t, records)
		p.command.Format = V2
		q := p.create("q")
		q.MaxAttempts = 0
		var store []Task
		var resume Op
		due, attempts, acked := map[storage.Offset]Millis{}, map[storage.Offset]uint32{}, map[storage.Offset]bool{}
		for step := 0; len(acked) < records; step++ {
			require.Less(t, step, 10_000, "seed %d", seed)
			p.command.Now += Millis(rng.IntN(5))
			switch rng.IntN(5) {
			case 0:
				for _, c := range new(Schedule).Peek(q, p.command.Start, records, 3) {
					r := p.do(Op{Kind: Lease, Queue: q.ID, Items: []Item{{Offset: c.Offset}}})
					attempts[c.Offset]++
					require.True(t, !acked[c.Offset] && p.Now >= due[c.Offset] && r.Attempts[0] == attempts[c.Offset], "seed %d", seed)
					op := Op{Kind: Nack, Queue: q.ID, Items: []Item{{c.Offset, r.Token}}, Wait: Millis(rng.IntN(100))}
					due[c.Offset] = p.Now + op.Wait
					if rng.IntN(3) == 0 {
						op.Kind, acked[c.Offset] = Ack, true
					}
					p.do(op)
				}
			case 1:
				p.do(Op{Kind: Park, Queue: q.ID, Items: items(q.Delayed(0))})
			case 2:
				tasks := q.Parking()
				for _, task := range tasks {
					task.Body = fmt.Sprint(task.Offset)
					if !slices.Contains(store, task) {
						store = append(store, task)
					}
				}
				resume = (Op{})
				if rng.IntN(3) > 0 { // no response from before a put is used after it
					p.do(Op{Kind: Parked, Queue: q.ID, Items: items(tasks)})
				}
			case 3:
				slices.SortFunc(store, func(a, b Task) int { return a.Compare(b.Slot) })
				resume = Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: slices.Clone(store)}
			case 4:
				p.do(resume)
			}
			p.command.Start = q.Oldest()
			require.EqualValues(t, records-len(acked), q.Counts(records).Depth, "seed %d", seed)
		}
		require.NotEmpty(t, store)
		require.Equal(t, Totals{Acked: records}, q.Totals)
	}
}

// parkedSample returns a state with a record in each stage, and a command that resumes one.
func parkedSample(t testing.TB) (state, command []byte) {
	p := newPartition(t, 10)
	p.command = Command{Format: V2, Wall: 500}
	q := p.create("q")
	p.do(Op{Kind: Nack, Queue: q.ID, Items: p.lease(q, 0, 1, 2, 3), Wait: 50})
	tasks := q.Delayed(0)[:3]
	p.do(Op{Kind: Park, Queue: q.ID, Items: items(tasks)})
	p.do(Op{Kind: Parked, Queue: q.ID, Items: items(tasks)})
	for i := range tasks {
		tasks[i].Body = "body"
	}
	p.command.Now = 50
	p.do(Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: tasks[:2], Wait: 50})
	p.do(Op{Kind: Reject, Queue: q.ID, Items: p.lease(q, 0)})
	require.Equal(t, Counts{Depth: 10, Delayed: 1, Failed: 1}, q.Counts(10))
	require.EqualValues(t, 3, q.Oldest())
	p.command.Ops = []Op{{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: tasks[2:]}}
	return p.Append(nil), p.command.Encode()
}

func TestGoldenParked(t *testing.T) { requireGolden(t, "testdata/parked-v2.golden", parkedSample) }

// The store has a task that the shelf does not count, as after a write that the leader took for failed.
func TestReplayKeepsATaskBehindAnUncountedOne(t *testing.T) {
	p := newPartition(t, 2)
	p.command.Format = V2
	q := p.create("q")
	leased := p.lease(q, 0, 1)
	p.do(Op{Kind: Nack, Queue: q.ID, Items: leased[:1], Wait: 50})
	p.do(Op{Kind: Nack, Queue: q.ID, Items: leased[1:], Wait: 90})
	tasks := q.Delayed(0)
	p.do(Op{Kind: Park, Queue: q.ID, Items: items(tasks)})
	p.do(Op{Kind: Unpark, Queue: q.ID, Items: items(tasks[:1])})
	p.do(Op{Kind: Parked, Queue: q.ID, Items: items(tasks[1:])})
	tasks[0].Body, tasks[1].Body = "uncounted", "waiting"

	p.command.Now = 90
	p.do(Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: tasks[:1], Wait: 90})
	p.do(Op{Kind: Ack, Queue: q.ID, Items: p.lease(q, 0)})
	require.Equal(t, Counts{Depth: 1, Delayed: 1}, q.Counts(2))

	p.command.Start = 2
	require.NoError(t, p.do(Op{Kind: Recount}).Err)
	p.do(Op{Kind: Replay, Queue: q.ID, Definitions: []Definition{{}}})
	p.do(Op{Kind: Resume, Queue: q.ID, Shelf: q.Shelf.ID, Tasks: tasks[1:]})
	require.Len(t, p.lease(q, 1), 1)
}
