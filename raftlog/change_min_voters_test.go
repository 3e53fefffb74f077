package raftlog

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChangeMinVoters(t *testing.T) {
	ch := Change{ID: ChangeID{1}, Remove: []ReplicaID{3}, MinVoters: 2}
	require.NoError(t, ch.check(2, ConfState{Voters: []ReplicaID{1, 2, 3}}, 1))
	require.ErrorIs(t, ch.check(2, ConfState{Voters: []ReplicaID{1, 3}}, 1), ErrRefused)
}
