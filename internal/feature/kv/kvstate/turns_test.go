package kvstate

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestALapseEndsOnlyItsOwnersClaimsOnTheSameKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		claim := func(owner, number uint32, patience time.Duration, key string) attempt {
			return attempt{Claim{owner<<numberBits | number, patience}, key}
		}

		var all turns
		all.note([]attempt{
			claim(1, 1, time.Millisecond, "a"),
			claim(1, 2, time.Second, "a"),
			claim(2, 1, time.Second, "a"),
			claim(1, 3, time.Second, "b"),
		})

		time.Sleep(10 * time.Millisecond)
		require.True(t, all.await(t.Context(), "a", 2<<numberBits|1, time.Millisecond), "it is the other owner's turn")
		require.True(t, all.claimed("a"))
		require.True(t, all.claimed("b"))

		time.Sleep(2 * time.Second)
		require.False(t, all.claimed("a", "b"))
		require.Empty(t, all.byToken)
	})
}
