package membudget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A leader must not send more than its queue and its follower can hold.
func TestLimitsFitTogether(t *testing.T) {
	for budget := Min; budget <= Max; budget *= 2 {
		l := Derive(budget)
		require.LessOrEqual(t, l.Uncommitted+l.CatchUp, int64(l.SendQueue), "budget %d", budget)
		require.LessOrEqual(t, l.Uncommitted+l.CatchUp, l.Unwritten, "budget %d", budget)
	}
}
