package stele

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestADirectoryWithAnotherNameSaysWhichNameToSet(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		cfg := Config{Dir: "data", FS: simfs.New(1), Name: "old-host"}
		node, err := Open(t.Context(), cfg)
		require.NoError(t, err)
		require.NoError(t, node.Close(t.Context()))

		const advice = `set Config.Name (-name) to "old-host"`
		cfg.Name = "new-host"
		_, err = Open(t.Context(), cfg)
		require.ErrorAs(t, err, new(*IdentityError))
		require.ErrorContains(t, err, advice)
		_, err = SurveyDir(cfg)
		require.ErrorContains(t, err, advice)
		_, err = Salvage(cfg)
		require.ErrorContains(t, err, advice)

		// The name of another member is no remedy.
		other := Config{InitialMembers: []Peer{{Name: "old-host"}, {Name: "new-host"}}}
		mismatch := &IdentityError{Field: "node name", Have: "old-host", Want: "new-host"}
		require.Same(t, mismatch, other.withNameAdvice(mismatch))

		cfg.Name = "old-host"
		node, err = Open(t.Context(), cfg)
		require.NoError(t, err)
		require.NoError(t, node.Close(t.Context()))
	})
}
