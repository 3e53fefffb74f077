package storage_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// plant puts a directory of the topic "orders" into quarantine, as an operator would.
func plant(t *testing.T, fs *simfs.FS, inc storage.Incarnation, number int) (dir string) {
	dir = fmt.Sprintf("quarantine/orders@%v~%d", inc, number)
	require.NoError(t, fs.MkdirAll("/node/"+dir, 0o755))
	writeFile(t, fs, "/node/"+dir+"/INCARNATION", storage.EncodeMarker("orders", inc))
	return dir
}

// openCrowded opens a store whose quarantine is so large that a listing serves many lookups.
func openCrowded(t *testing.T) (*simfs.FS, *storage.Store) {
	fs := simfs.New(1)
	s := openMember(t, fs)
	t.Cleanup(func() { _ = s.Close() })
	for i := range 250 {
		plant(t, fs, storage.Incarnation{0xee, byte(i)}, 1)
	}

	_, err := s.QuarantinedOf(testIncarnation)
	require.NoError(t, err)
	return fs, s
}

func TestADeletionDoesNotLookAtOtherTopicsInQuarantine(t *testing.T) {
	fs, s := openCrowded(t)
	st := topicWithLog(t, s, "orders", testIncarnation)
	calls := map[simfs.OpKind]int{}
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind != simfs.OpList || op.Path == "/node/quarantine" {
			calls[op.Kind]++
		}
		return nil
	})

	quarantineTopic(t, s, "orders", testIncarnation)
	got, err := s.DestroyTopic(deadProof(testIncarnation))
	require.NoError(t, err)
	require.Len(t, got.Dirs, 1, "it was moved in after the listing")
	_, err = s.DestroyReplica(deadProof(testIncarnation), st, time.Time{})
	require.NoError(t, err)

	require.Less(t, calls[simfs.OpStat], 20)
	require.Zero(t, calls[simfs.OpList])
	require.Len(t, quarantined(t, s), 250)
}

func TestADirectoryCopiedIntoALargeQuarantineIsNotOverlooked(t *testing.T) {
	t.Run("by a move", func(t *testing.T) {
		fs, s := openCrowded(t)
		plant(t, fs, testIncarnation, 1)
		topicWithLog(t, s, "orders", testIncarnation)

		quarantineTopic(t, s, "orders", testIncarnation)
		base := "orders@" + testIncarnation.String()
		require.Subset(t, quarantined(t, s), []string{base + "~1", base + "~2"})
	})

	t.Run("by a deletion that names it", func(t *testing.T) {
		fs, s := openCrowded(t)
		dir := plant(t, fs, testIncarnation, 1)

		got, err := s.DestroyQuarantined(deadProof(testIncarnation), dir, 0)
		require.NoError(t, err)
		require.Equal(t, []string{dir}, got.Dirs)
	})

	t.Run("by a deletion after a listing", func(t *testing.T) {
		fs, s := openCrowded(t)
		dir := plant(t, fs, testIncarnation, 1)
		require.Len(t, quarantined(t, s), 251)

		got, err := s.DestroyTopic(deadProof(testIncarnation))
		require.NoError(t, err)
		require.Equal(t, []string{dir}, got.Dirs)
	})
}
