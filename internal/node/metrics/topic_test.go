package metrics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func TestMetadataLag(t *testing.T) {
	require.EqualValues(t, 2, metadataLag(raftlog.Status{Commit: 7, Applied: 5}))
	require.Zero(t, metadataLag(raftlog.Status{Commit: 7, Applied: 7}))
	require.Zero(t, metadataLag(raftlog.Status{Commit: 7, Applied: 8}), "it was applied in between")
}
