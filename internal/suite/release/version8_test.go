//go:build integration

package release

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// checkVersion8 checks the state of version8.go, if the fixture in dir has it, and leaves it unchanged.
func checkVersion8(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version8File) {
		return
	}

	var journal Journal
	replica, err := state.Open(ctx, node, LedMachine, &journal, state.Config{})
	require.NoError(t, err)
	_, err = replica.Lead(ctx, LeaderToken-1)
	require.ErrorIs(t, err, state.ErrDeposed)
	require.ErrorIs(t, replica.Load(ctx, new(Journal).Snapshot), state.ErrLoaded)

	require.NoError(t, replica.Close(ctx))
	require.Equal(t, slices.Concat(Command(0), Command(1), Command(2)), journal.Text)
}
