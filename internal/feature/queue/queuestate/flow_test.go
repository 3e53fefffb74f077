package queuestate

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// flowing is a partition with one queue that has flow control.
type flowing struct {
	*partition
	q *Queue
}

func newFlowing(t testing.TB, records storage.Offset) flowing {
	p := newPartition(t, records)
	p.command.Format = V6
	p.do(Op{Kind: Create, Definitions: []Definition{{Settings: Settings{
		Name:               "q",
		DeadLetter:         "dead",
		Visibility:         DefaultVisibility,
		DeadLetterCanceled: true,
		Flow:               Flow{"tenant", "priority", true, 10, 2, 100, 0.5},
	}}}})
	return flowing{p, p.Queues[0]}
}

func (f flowing) leaseOp(o storage.Offset) Op {
	return Op{Kind: Lease, Queue: f.q.ID, Token: f.Revision, Items: []Item{{Offset: o}}}
}

func (f flowing) take(o storage.Offset) Item {
	r := f.do(f.leaseOp(o))
	require.NotZero(f, r.Attempts[0])
	return Item{o, r.Token}
}

func TestPassedRecordsStayInTheQueue(t *testing.T) {
	f := newFlowing(t, 1000)
	f.do(Op{Kind: Ack, Queue: f.q.ID, Items: []Item{f.take(900)}})

	require.EqualValues(t, 999, f.q.Counts(1000).Depth)
	require.Zero(t, f.Hold())
	require.Equal(t, []uint32{0}, f.do(f.leaseOp(900)).Attempts, "it is finished")
	require.Equal(t, []byte{Stale}, f.do(Op{Kind: Ack, Queue: f.q.ID, Items: []Item{{Offset: 5}}}).Verdicts)

	f.command.Start = 300
	f.take(300)
	require.EqualValues(t, 300, f.q.Removed)
}

func TestALeaseIsVoidOnceItsPremiseIsWrong(t *testing.T) {
	f := newFlowing(t, 10)
	chosen := f.leaseOp(3)
	f.do(Op{Kind: PauseTenant, Queue: f.q.ID, Cause: "a"})
	require.Equal(t, []uint32{0}, f.do(chosen).Attempts)

	leaseAfter := func(ops ...Op) uint32 {
		f.command.Ops = append(ops, f.leaseOp(5))
		result, err := f.Apply(f.entry, f.command.Encode())
		require.NoError(t, err)
		return result.(Result).Ops[len(ops)].Attempts[0]
	}
	held := []Item{f.take(3)}
	require.Zero(t, leaseAfter(Op{Kind: Nack, Queue: f.q.ID, Items: held}, Op{Kind: Ack, Queue: f.q.ID, Items: held}))

	// No leader relies on the acknowledgement of an earlier delivery.
	f.take(3)
	require.NotZero(t, leaseAfter(Op{Kind: Ack, Queue: f.q.ID, Items: held}))
}

func TestAnExpiredLeaseUnderALimitCanOnlyEnd(t *testing.T) {
	f := newFlowing(t, 10)
	held := []Item{f.take(0)}
	f.command.Now += DefaultVisibility

	require.Equal(t, []byte{Stale}, f.do(Op{Kind: Extend, Queue: f.q.ID, Items: held, Wait: 100}).Verdicts)
	require.Equal(t, []byte{Valid}, f.do(Op{Kind: Ack, Queue: f.q.ID, Items: held}).Verdicts)
}

func TestTheSetsAreBoundedButLeaveEachQueueSomeRoom(t *testing.T) {
	f := newFlowing(t, ext.NoHold-1)
	second := f.q.Definition
	second.Name = "second"
	f.do(Op{Kind: Create, Definitions: []Definition{second}})

	reach := f.Reach(f.q)
	require.Greater(t, reach, storage.Offset(20_000_000))
	require.Equal(t, []uint32{0}, f.do(f.leaseOp(2*reach)).Attempts)

	f.take(reach - 1)
	require.GreaterOrEqual(t, f.ReachUsed(f.q, reach), 0.9)
	require.Greater(t, f.Reach(f.Queues[1]), storage.Offset(20_000))
}

// flowSample returns a state with every field of V6, and a command with each of its operations.
func flowSample(t testing.TB) (state, command []byte) {
	f := newFlowing(t, 3000)
	id := f.q.ID
	f.do(Op{Kind: PauseTenant, Queue: id, Cause: "paused"})

	postponed := []Item{f.take(2900)}
	f.do(Op{Kind: Nack, Queue: id, Items: postponed, Wait: 1000})
	f.do(Op{Kind: Park, Queue: id, Items: postponed})
	f.do(Op{Kind: Parked, Queue: id, Items: postponed})
	f.do(Op{Kind: Nack, Queue: id, Items: []Item{f.take(7)}})

	sets := new(Sets)
	sets.Stored.Add(2900, 2901)
	sets.Others.Add(100, 1200)
	require.EqualValues(t, 1101, f.do(Op{Kind: CancelSet, Queue: id, Token: f.Revision, Sets: sets}).Canceled)
	require.Equal(t, Counts{Depth: 2999, Failed: 1100}, f.q.Counts(3000))
	f.do(Op{Kind: Confirm, Queue: id, Token: f.q.Failed[0].Mark})
	require.Len(t, f.q.Failed, MaxUnsettled/4, "another takes the place of the letter")
	f.q.dropFailed(func(failure Failure) bool { return failure.Offset > 101 }) // so that the sample is short

	f.command.Ops = []Op{
		{Kind: CancelSet, Queue: id, Token: f.Revision, Sets: sets},
		f.leaseOp(50),
		{Kind: Defer, Queue: id, Items: []Item{{7, Token{Sequence: 1000}}}},
		{Kind: ResumeTenant, Queue: id, Cause: "paused"},
		{Kind: Update, Queue: id, Definitions: []Definition{{Settings: f.q.Settings}}},
	}
	return f.Append(nil), f.command.Encode()
}

// requireGolden compares a state and a command with a golden file.
func requireGolden(t *testing.T, path string, sample func(testing.TB) (state, command []byte)) {
	state, command := sample(t)
	got := fmt.Sprintf("state %x\ncommand %x\n", state, command)
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}

	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}

func TestGoldenFlow(t *testing.T) { requireGolden(t, "testdata/flow-v6.golden", flowSample) }
