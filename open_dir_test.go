package stele

import (
	"syscall"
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

func TestOpenForgivesOnlyAParentThatCannotBeSynced(t *testing.T) {
	for _, c := range []struct {
		dir   string
		errno syscall.Errno
		opens bool
	}{
		{"/mnt", syscall.EINVAL, true},
		{"/mnt", syscall.EROFS, true},
		{"/mnt", syscall.EIO, false},
		{"/mnt/data", syscall.EINVAL, false},
	} {
		virtual.Test(t, func(t *testing.T) {
			fs := simfs.New(1)
			require.NoError(t, fs.MkdirAll("/mnt/data", 0o755))
			fs.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpSyncDir && op.Path == c.dir {
					return c.errno
				}
				return nil
			})

			node, err := Open(t.Context(), Config{Dir: "/mnt/data", FS: fs})
			if !c.opens {
				require.ErrorIs(t, err, c.errno, c.dir)
				return
			}
			require.NoError(t, err)
			require.NoError(t, node.Close(t.Context()))
		})
	}
}
