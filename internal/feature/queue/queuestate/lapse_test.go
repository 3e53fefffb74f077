package queuestate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A lapsing is a partition in format V5, with one record and a queue that gives it two attempts.
type lapsing struct {
	*partition
	q *Queue
}

func newLapsing(t testing.TB) lapsing {
	p := newPartition(t, 1)
	p.command.Format = V5
	q := p.create("q")
	q.MaxAttempts = 2
	return lapsing{p, q}
}

// next lets the current lease run out, and asks for another.
func (l lapsing) next(wait Millis) OpResult {
	l.command.Now += 100
	return l.do(Op{Kind: Lease, Queue: l.q.ID, Items: []Item{{}}, Wait: wait})
}

func (l lapsing) settle(kind Kind, lease OpResult, wait Millis) []byte {
	return l.do(Op{Kind: kind, Queue: l.q.ID, Items: []Item{{0, lease.Token}}, Wait: wait}).Verdicts
}

func TestALastAttemptRunsAloneOnlyAfterTwoLapses(t *testing.T) {
	l := newLapsing(t)
	require.Nil(t, l.next(Cautious).Cautions)

	// A worker that stops in order returns the job, which is no second lapse.
	l.settle(Release, l.next(Cautious), 0)
	shared := l.next(Cautious)
	require.Equal(t, []Caution{Suspect}, shared.Cautions)
	l.settle(Extend, shared, 100)

	alone := l.next(Cautious)
	require.Equal(t, []Caution{RunAlone}, alone.Cautions)
	require.Equal(t, []uint32{2}, alone.Attempts)
	l.settle(Extend, alone, 100)

	l.next(Cautious)
	require.Equal(t, LapseCause, l.q.Failed[0].Cause)
}

func TestALeaseOfReceiveIsNotExcused(t *testing.T) {
	l := newLapsing(t)
	for range 3 {
		l.next(0)
	}
	require.Len(t, l.q.Failed, 1)
}

func TestALateResultOfAnExcusedLeaseCounts(t *testing.T) {
	l := newLapsing(t)
	l.next(Cautious)
	shared := l.next(Cautious)

	l.command.Now += 100
	require.Equal(t, []byte{Valid}, l.settle(Nack, shared, 0))
	require.EqualValues(t, 2, l.q.Failed[0].Attempts)
}

// excusedSample returns a state whose record has lapsed twice, and a command that leases it.
func excusedSample(t testing.TB) (state, command []byte) {
	l := newLapsing(t)
	l.next(Cautious)
	l.next(Cautious)

	l.command.Now += 100
	l.do(Op{Kind: Ack, Queue: l.q.ID})
	l.command.Ops = []Op{{Kind: Lease, Queue: l.q.ID, Items: []Item{{}}, Wait: Cautious}}
	return l.Append(nil), l.command.Encode()
}

func TestGoldenExcused(t *testing.T) { requireGolden(t, "testdata/excused-v5.golden", excusedSample) }
