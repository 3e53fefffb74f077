package kvstate

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func putOf(key string) []byte {
	return Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: key}}}.Encode()
}

func TestFullCacheKeepsMostKeys(t *testing.T) {
	s := openStore(t, simfs.New(1), "db").(*store)
	const length = 4000
	keys := s.CacheBytes() / (length + versionOverhead) * 11 / 10
	for range 3 {
		s.versions.lookups = 0
		for i := range keys {
			require.NoError(t, s.loadVersions([]Op{{Key: fmt.Sprintf("%-*d", length, i)}}))
			require.LessOrEqual(t, s.versions.bytes, s.CacheBytes())
		}
	}
	require.Less(t, s.versions.lookups, keys/2, "a tenth more keys than fit, visited in turn")
	require.Equal(t, len(s.versions.byKey)*(length+versionOverhead), s.versions.bytes)
}

func TestFetchedCommandsShareALookup(t *testing.T) {
	s := openStore(t, simfs.New(1), "db").(*store)
	var offset storage.Offset
	fetch := func(first int) (lookups int) {
		commands := [][]byte{[]byte("malformed")}
		for i := range 100 {
			commands = append(commands, putOf(fmt.Sprint(first+i%50)))
		}
		before := s.versions.lookups
		require.NoError(t, s.Prepare(slices.Values(commands)))
		for _, command := range commands {
			offset++
			_, err := s.Apply(rsm.Entry{Offset: offset, Command: command})
			require.NoError(t, err)
		}
		return s.versions.lookups - before
	}
	require.Equal(t, []int{50, 1, 1, 0}, []int{fetch(0), fetch(25), fetch(50), fetch(0)})
	require.EqualValues(t, 100, s.meta.keys)
	require.NoError(t, s.Prepare(func(func([]byte) bool) { t.Error("commands are decoded twice although all keys were cached") }))
}
