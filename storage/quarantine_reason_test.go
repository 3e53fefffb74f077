package storage_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func TestAQuarantinedReplicaCanBeHeldButNotReleased(t *testing.T) {
	s := openStore(t, simfs.New(1))
	defer s.Close()
	l := openLog(t, s, emptyPosition())
	require.NoError(t, l.Append(history(1, 3, 10)))
	require.NoError(t, l.Close())
	st := replicaAt(7, l.Position())
	st.Status = storage.ReplicaSetAside

	for i, kind := range []storage.ReasonKind{storage.ReasonMovedAway, storage.ReasonLonger, storage.ReasonMovedAway} {
		require.NoError(t, s.QuarantineReplica(st, storage.Reason{Kind: kind}))
		dirs, err := s.Quarantined()
		require.NoError(t, err)
		require.Len(t, dirs, 1)
		require.Equal(t, i > 0, dirs[0].Held())
	}
}
