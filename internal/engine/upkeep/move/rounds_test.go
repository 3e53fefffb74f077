package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestRounds(t *testing.T) {
	at := time.Unix(100, 0)
	var r rounds
	see := func(after time.Duration, match, last storage.Index) bool {
		at = at.Add(after)
		r.observe(at, match, last)
		return r.caughtUp()
	}
	require.False(t, see(0, 0, 100), "it has nothing")
	require.False(t, see(moveEvery, 0, 100))
	require.False(t, see(moveEvery, 50, 100), "half of what there was")
	require.Equal(t, storage.Index(50), r.missing)
	require.False(t, see(5*time.Second, 100, 5000), "the round took too long")
	require.False(t, see(4*time.Second, 5000, 9000))
	require.True(t, see(moveEvery, 9000, 9900), "it keeps up, though it never has all")
	require.True(t, see(moveEvery, 9500, 10000))
	require.True(t, see(moveEvery, 9900, 10000))
	require.False(t, see(time.Second, 9900, 20000), "it fell back")
	require.False(t, see(time.Second, 0, 20000), "another term has begun")
}

func TestRoundsFollowElectionTimeout(t *testing.T) {
	for election, want := range map[time.Duration]bool{time.Second: false, 3 * time.Second: true} {
		r := rounds{election: election}
		r.observe(time.Unix(100, 0), 50, 100)
		r.observe(time.Unix(102, 0), 100, 150)
		require.Equal(t, want, r.caughtUp(), "a round of 2s with an election timeout of %v", election)
	}
}
