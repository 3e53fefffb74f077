package queuestate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A record may fail while earlier dead letters are being copied.
func TestConfirmKeepsLaterFailures(t *testing.T) {
	p := newPartition(t, 2)
	q := p.create("q")
	p.do(Op{Kind: Reject, Queue: q.ID, Items: p.receive(q, 2)})
	first, second := q.Failed[0], q.Failed[1]
	p.do(Op{Kind: Confirm, Queue: q.ID, Token: first.Mark})
	require.Equal(t, []Failure{second}, q.Failed)
	require.EqualValues(t, 1, q.DeadLettered)
}
