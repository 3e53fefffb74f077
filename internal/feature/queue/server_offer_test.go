package queue

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestARecordThatIsNotTakenIsOfferedToAllWithinThreeRounds(t *testing.T) {
	for idle, want := range [][]int{0: {2, 8, 32, 1000}, 1: {0, 0, 0, 1000}} {
		var l watchList
		for range 1000 {
			l.remote = append(l.remote, poll{ended: make(chan struct{})})
		}

		now := time.Now()
		var told []int
		for wait := offerTime; wait > 0 && len(told) <= len(want); now = now.Add(wait) {
			wait = l.tell(1, idle, func(poll) bool { return true }, now)
			told = append(told, 1000-len(l.remote))
		}
		require.Equal(t, want, told)
	}
}
