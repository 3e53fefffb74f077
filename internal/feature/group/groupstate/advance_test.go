package groupstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
)

func (s *State) mustDo(t *testing.T, r Request) {
	t.Helper()
	response, err := s.do(r)
	require.NoError(t, err)
	require.Empty(t, response.Fenced)
}

func TestAdvance(t *testing.T) {
	s, p := newState(), ext.Partition{}
	s.mustDo(t, join(1, 1))
	old := s.slots()[p]
	// The member gives the partition up and gets it back, so only the grant differs.
	s.mustDo(t, commit(p, old, 5, true))
	now := s.slots()[p]
	require.Equal(t, old.Owner, now.Owner)

	valid := Range{p, now.Owner, now.Grant, at(5), at(8)}
	for name, r := range map[string]Range{
		"old grant":         {p, now.Owner, old.Grant, at(5), at(8)},
		"another member":    {p, 2, now.Grant, at(5), at(8)},
		"committed records": {p, now.Owner, now.Grant, at(4), at(8)},
		"no records":        {p, now.Owner, now.Grant, at(8), at(8)},
		"unknown partition": {ext.Partition{Index: 1}, now.Owner, now.Grant, at(5), at(8)},
	} {
		require.False(t, s.Advance("g", []Range{valid, r}), name)
		require.Equal(t, now, s.slots()[p], name)
	}
	require.True(t, s.Advance("g", []Range{valid}))
	require.Equal(t, at(8), s.slots()[p].Position)
}

func TestResetAndDeleteNeedAnIdleGroup(t *testing.T) {
	for _, op := range []Op{OpReset, OpDelete} {
		s := newState()
		s.mustDo(t, join(1, 1))
		r := Request{Op: op, Group: "g", Revision: s.Group("g").Revision}
		_, err := s.do(r)
		require.ErrorIs(t, err, ErrActive)

		s.mustDo(t, Request{Op: OpLeave, Group: "g", ID: 1})
		_, err = s.do(r)
		require.ErrorIs(t, err, ErrChanged)

		r.Revision = s.Group("g").Revision
		s.mustDo(t, r)
	}
}
