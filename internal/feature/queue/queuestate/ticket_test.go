package queuestate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/once"
)

func TestADuplicateCancelHasTheResultOfTheFirst(t *testing.T) {
	p := newPartition(t, 10)
	p.command.Format = V3
	cancel := Op{Kind: Cancel, Queue: p.create("q").ID, Items: []Item{{Offset: 3}}, Ticket: once.NewTicket(1, 0)}
	require.Equal(t, []byte{Valid}, p.do(cancel).Verdicts)
	require.Equal(t, []byte{Valid}, p.do(cancel).Verdicts)

	cancel.Ticket = once.NewTicket(2, 1)
	require.Equal(t, []byte{Gone}, p.do(cancel).Verdicts)
	require.ErrorIs(t, p.do(cancel).Err, ext.ErrConflict, "its sender starts over")
}

func ticketSample(t testing.TB) (state, command []byte) {
	p := newPartition(t, 10)
	p.command.Format = V3
	p.do(Op{Kind: Pause, Queue: p.create("q").ID, Ticket: once.NewTicket(7, 0)})
	return p.Append(nil), p.command.Encode()
}

func TestGoldenTickets(t *testing.T) { requireGolden(t, "testdata/tickets.golden", ticketSample) }
