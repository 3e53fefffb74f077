package topic

import (
	"path"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A late report of a foreign directory must not quarantine its replacement.
//
// Property: I3
func TestLateForeignReportIsIgnored(t *testing.T) {
	fs := simfs.New(1)
	store, err := storage.Open(storage.Config{FS: fs, Dir: "data"})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	rc := &reconciler{
		m:    &Manager{cfg: Config{Store: store, Clock: clock.System(), Logger: zap.NewNop()}},
		dirs: map[storage.Incarnation]*topicDir{},
	}
	rc.m.mu.failures = map[address]error{}
	life := &metastore.Topic{Name: "orders", Incarnation: storage.Incarnation{1}}
	d, err := rc.makeDir(t.Context(), life)
	require.NoError(t, err)

	require.NoError(t, fs.Remove(path.Join("data", d.Dir, "INCARNATION")))
	met := store.CheckTopicDir(d.Dir)
	require.Error(t, met)
	for range 2 { // together
		rc.noteForeign(life.Incarnation, nil, met)
	}
	require.NoError(t, rc.reconcileForeign(t.Context()))
	require.True(t, d.gone)
	d, err = rc.makeDir(t.Context(), life)
	require.NoError(t, err)

	rc.noteForeign(life.Incarnation, nil, met) // late
	fs.SetHook(func(op simfs.Op) error {
		if path.Base(op.Path) == "INCARNATION" {
			return syscall.EIO
		}
		return nil
	})
	require.ErrorIs(t, rc.reconcileForeign(t.Context()), syscall.EIO, "a marker that cannot be read says nothing")
	fs.SetHook(nil)
	require.NoError(t, rc.reconcileForeign(t.Context()))
	require.False(t, d.gone)
	require.NoError(t, store.CheckTopicDir(d.Dir))
	aside, err := store.Quarantined()
	require.NoError(t, err)
	require.Len(t, aside, 1)
}
