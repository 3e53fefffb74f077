//go:build integration

package release

import (
	"context"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/archive"
)

// checkVersion7 checks the state of version7.go, if the fixture in dir has it, and leaves it unchanged.
func checkVersion7(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version7File) {
		return
	}

	q, err := node.OpenQueue(ctx, LettersTopic, Queue)
	require.NoError(t, err)
	var settled, discarded []bool
	for letter, err := range q.DeadLetters(ctx, stele.FromStart()) {
		require.NoError(t, err)
		require.Equal(t, Record(LettersTopic, 0, int(letter.Offset)).Key, letter.Key)
		settled = append(settled, letter.Redriven)
		discarded = append(discarded, letter.Discarded)
	}
	require.Equal(t, []bool{false, true, true}, settled)
	require.Equal(t, []bool{false, true, false}, discarded)

	histories, err := archive.Histories(ctx, archive.Dir(filepath.Join(dir, ArchiveDir)))
	require.NoError(t, err)
	require.Len(t, histories, 1)
	require.Equal(t, "fixture", histories[0].Cluster)
}
