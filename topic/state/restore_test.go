package state_test

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/state"
)

// A tally counts commands, and takes its time to restore.
type tally struct {
	count, restores int
	restoreTakes    time.Duration
}

func (t *tally) Apply(state.Entry) (int, error) { t.count++; return t.count, nil }

func (t *tally) Snapshot() (io.WriterTo, error) {
	return strings.NewReader(strings.Repeat("x", t.count)), nil
}

func (t *tally) Restore(r io.Reader) error {
	data, err := io.ReadAll(r)
	time.Sleep(t.restoreTakes)
	t.count, t.restores = len(data), t.restores+1
	return err
}

func TestARestoreMayOutlastManySnapshots(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		cfg := state.Config{SnapshotBytes: 1 << 10}
		r := f.open(0, new(tally), cfg)
		write := func(seconds int) { // a snapshot each time
			for range seconds / 2 {
				f.add(r, 1, 1<<10)
				time.Sleep(2 * time.Second)
			}
		}
		write(6)

		slow, opened := &tally{restoreTakes: 15 * time.Second}, make(chan error, 1)
		go func() { _, err := state.Open(f.ctx, f.Node(0), "list", slow, cfg); opened <- err }()
		write(40)
		require.Len(f, opened, 1, "it has caught up")
		require.NoError(f, <-opened)
		require.LessOrEqual(f, slow.restores, 2, "only the first snapshot may be trimmed before the hold begins")

		held := f.start(0, r.Topic(), 0)
		write(20)
		require.Greater(f, f.start(0, r.Topic(), 0), held+10, "the log is trimmed again")
	})
}

// The hold of each life outlasts it by five minutes, and so overlaps with the next.
func TestANodeThatKeepsCrashingInRestoreDoesNotStopTrimming(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.Allow(time.Hour)
		f.ctx = f.Ctx
		cfg := state.Config{SnapshotBytes: 1 << 10}
		r := f.open(0, new(tally), cfg)
		f.add(r, 4, 1<<10)
		var starts []stele.Offset
		for range 13 {
			node := f.Connect()
			go func() { _, _ = state.Open(f.ctx, node, "list", &tally{restoreTakes: 50 * time.Second}, cfg) }()
			for range 4 { // a snapshot each time
				f.add(r, 1, 1<<10)
				time.Sleep(10 * time.Second)
			}
			node.Abort()
			time.Sleep(20 * time.Second)
			starts = append(starts, f.start(0, r.Topic(), 0))
		}
		require.Greater(f, starts[12], starts[6], starts)
	})
}
