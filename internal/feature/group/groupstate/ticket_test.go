package groupstate

import (
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/once"
)

func create(group string, id, seen uint64) Request {
	return Request{Op: OpReset, Group: group, Topics: join(1, 2).Topics, Ticket: once.NewTicket(id, seen)}
}

func TestATicketAppliesOnceHoweverLateItArrives(t *testing.T) {
	s := newState()
	s.must(t, create("g", 1, 0), nil)
	s.must(t, create("g", 2, 1), ext.ErrConflict) // the group's revision is no longer 0
	s.must(t, Request{Op: OpDelete, Group: "g", Revision: 1}, nil)

	s.must(t, create("g", 1, 0), nil)
	s.must(t, create("g", 2, 1), ext.ErrConflict)
	s.must(t, create("g", 3, 0), ext.ErrConflict)
	require.Nil(t, s.Group("g"))

	for id := range uint64(1000) {
		s.mustDo(t, Request{Op: OpDelete, Group: "other", Ticket: once.NewTicket(10+id, s.History.Revision())})
	}
	s.must(t, create("g", 1, 0), ext.RefusalOf(once.Expired))
	require.Nil(t, s.Group("g"))
	require.Less(t, len(s.Append(nil)), 5000)
}

func ticketTranscript() [][]byte {
	s := newState()
	r := create("g", 7, 0)
	_, _ = s.do(r)
	return [][]byte{r.Encode(), s.Append(nil), once.WithoutHistory(s.Append(nil))}
}

func TestFormatOfTickets(t *testing.T) {
	const path = "testdata/tickets.golden"
	got := fmt.Sprintf("%x\n", ticketTranscript())
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got)
}
