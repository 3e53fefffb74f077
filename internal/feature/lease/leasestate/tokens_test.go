package leasestate

import (
	"encoding/hex"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var restoreTime = time.Date(2028, 1, 1, 0, 0, 0, 0, time.UTC)

// restored returns a copy of a table as a restore at a time leaves it, by way of a snapshot.
func restored(t testing.TB, from table, at time.Time, epoch uint32) *table {
	c, err := decodeCommand(Restored(at))
	require.NoError(t, err)
	from.apply(c, epoch, 10)

	to, err := decodeTable(from.encode())
	require.NoError(t, err)
	require.Equal(t, from, to)
	return &to
}

func TestARestoreWithAnyClockKeepsTokensRising(t *testing.T) {
	for _, past := range []uint64{0, 1 << 50, uint64(restoreTime.UnixNano()), MaxToken} {
		for _, at := range []time.Time{{}, time.Unix(0, 0), restoreTime, restoreTime.AddDate(500, 0, 0)} {
			original := newTable()
			original.advance(past, 3, 5)

			first := restored(t, original, at, 4)
			require.GreaterOrEqual(t, first.token(4, 11), original.token(4, 11), "as without the time")
			require.Greater(t, first.token(5, 11), first.token(4, 1<<35), "a forced recovery")

			second := restored(t, *first, time.Time{}, 5)
			require.Greater(t, second.token(5, 11), first.token(4, 1<<35), "a clock that has gone back")

			second.advance(MaxToken, 5, 11)
			require.Greater(t, second.token(5, 12), uint64(MaxToken))
			require.Less(t, restored(t, *second, restoreTime.AddDate(500, 0, 0), 6).token(6, 1<<47), uint64(math.MaxInt64))
		}
	}
}

func TestALaterRestoreOfAnOlderBackupHasHigherTokens(t *testing.T) {
	older := newTable()
	newer := newTable()
	newer.advance(0, 0, 5)

	first := restored(t, newer, restoreTime, 3) // into a cluster that has had two forced recoveries
	second := restored(t, older, restoreTime.Add(5*time.Minute), 1)
	require.Greater(t, second.token(1, 11), first.token(3, 1<<30))
}

func TestAdvancingARestoredSetToAnOldTokenChangesNothing(t *testing.T) {
	s := restored(t, newTable(), restoreTime, 1)
	before := *s
	s.advance(s.token(1, 11), 1, 12)
	require.Equal(t, before, *s)
}

// restoredSamples checks the formats of a restored set, and returns them.
func restoredSamples(t testing.TB) (command, snapshot []byte) {
	command = Restored(restoreTime)
	snapshot = restored(t, newTable(), restoreTime, 1).encode()
	require.Equal(t, "010c00"+"00000000000000000000000000000000"+"808080ca84bfa1b319"+"000000", hex.EncodeToString(command))
	require.Equal(t, "010000"+"00"+"0000"+"808080ca84bfa1b319", hex.EncodeToString(snapshot))
	return command, snapshot
}
