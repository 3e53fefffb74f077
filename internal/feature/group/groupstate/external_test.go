package groupstate

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func hold(group string, id MemberID) Request {
	return Request{Op: OpHold, Group: group, Member: Member{ID: id, Name: "kafka", Node: 1, Timeout: 3}}
}

func overwrite(group string, id MemberID, partition uint32, offset int) Request {
	return Request{Op: OpOverwrite, Group: group, ID: id, Topics: []Topic{{Slots: []Slot{{Index: partition, Position: at(offset)}}}}}
}

func TestHolder(t *testing.T) {
	s := newState()
	for i, step := range []struct {
		request Request
		err     error
		offset  int // of partition 1 afterwards; -1 if the group has no topic
	}{
		{hold("g", 1), nil, -1},
		{join(7, 2), ErrActive, -1},
		{overwrite("g", 0, 1, 3), ErrActive, -1},
		{overwrite("g", 1, 1, 5), nil, 5},
		{overwrite("g", 1, 1, 4), nil, 4}, // a consumer may seek backwards
		{hold("g", 2), nil, 4},
		{overwrite("g", 1, 1, 9), ErrNotMember, 4},
		{Request{Op: OpLeave, Group: "g", ID: 1}, nil, 4},
		{overwrite("g", 2, 1, 6), nil, 6},
		{Request{Op: OpLeave, Group: "g", ID: 2}, nil, 6},
		{overwrite("g", 0, 1, 8), nil, 8},
		{join(7, 2), nil, 8},
		{hold("g", 3), ErrActive, 8},
		{overwrite("g", 7, 1, 1), ErrNotMember, 8},
	} {
		_, err := s.do(step.request)
		require.ErrorIs(t, err, step.err, "step %d", i)
		offset := -1
		if topics := s.Group("g").Topics; len(topics) > 0 {
			offset = int(topics[0].Slots[1].Position.Offset)
		}
		require.Equal(t, step.offset, offset, "step %d", i)
		require.Equal(t, s.Group("g").size(), s.size, "step %d", i)
	}
}

func TestHeldGroupWithoutOffsetsIsDeleted(t *testing.T) {
	s := newState()
	for _, r := range []Request{hold("g", 1), {Op: OpLeave, Group: "g", ID: 1}} {
		_, err := s.do(r)
		require.NoError(t, err)
	}
	require.Nil(t, s.Group("g"))
	require.Zero(t, s.size)
}
