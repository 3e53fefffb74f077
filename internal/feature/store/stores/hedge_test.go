package stores

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

// spend hedges reads that wait for node 1 until that is denied, and returns how many, up to 1000.
func spend(b *hedgeBudget, now time.Time) (hedges int) {
	for hedges < 1000 && b.take(1, maxHeadStart, maxHeadStart, now) == 0 {
		hedges++
	}
	return hedges
}

func TestHedgesAreAShareOfTheResponses(t *testing.T) {
	var b hedgeBudget
	now := time.Unix(100, 0)
	respond := func(times int) {
		for range times {
			b.noteResponse(1, nil, maxHeadStart, time.Millisecond, now)
		}
	}

	respond(1000)
	require.Equal(t, hedgeBurst, spend(&b, now))
	respond(3 * responsesPerHedge)
	require.Equal(t, 3, spend(&b, now))
}

func TestOnlyASilentReplicaIsHedgedWithoutTheBudget(t *testing.T) {
	var b hedgeBudget
	now := time.Unix(100, 0)
	outran := b.outran.Wait()
	b.noteResponse(1, nil, maxHeadStart, time.Millisecond, now)
	spend(&b, now)

	now = now.Add(maxHeadStart - time.Millisecond)
	b.noteResponse(2, []storage.NodeID{1}, maxHeadStart, time.Millisecond, now)
	require.Equal(t, time.Millisecond, b.take(1, maxHeadStart, maxHeadStart, now), "the replica may only be busy")

	now = now.Add(time.Millisecond)
	require.Equal(t, 1, spend(&b, now), "the link may have stalled")
	require.False(t, notify.Closed(outran))

	b.noteResponse(2, []storage.NodeID{1}, maxHeadStart, time.Millisecond, now)
	require.True(t, notify.Closed(outran))
	require.Equal(t, 1000, spend(&b, now))

	b.noteResponse(1, nil, maxHeadStart, time.Millisecond, now)
	require.Zero(t, spend(&b, now), "it has responded again")
}

func TestOverdueReadsLeaveAFarReplicaUnlessTheLinkMayHaveAQueue(t *testing.T) {
	const roundTrip, overdue, late = maxHeadStart, maxHeadStart * 5 / 4, maxHeadStart * 3 / 2
	now := time.Unix(100, 0)
	later := now.Add(overdue - roundTrip)
	respond := func(b *hedgeBudget, times int, age time.Duration) {
		for range times {
			b.noteResponse(1, nil, maxHeadStart, age, now)
		}
		spend(b, now)
	}

	for name, trouble := range map[string]func(*hedgeBudget){
		"a late response":   func(b *hedgeBudget) { respond(b, 1, late+1) },
		"an abandoned read": func(b *hedgeBudget) { b.noteAbandoned(1) },
	} {
		b := new(hedgeBudget)
		respond(b, minPrompt, roundTrip)
		respond(b, 1, late)
		require.Equal(t, overdue-roundTrip, b.take(1, maxHeadStart, roundTrip, later), "the read is not overdue")
		require.Equal(t, overdue-roundTrip, b.take(1, maxHeadStart, overdue, now), "the replica has just responded")
		require.Zero(t, b.take(1, maxHeadStart, overdue, later))

		trouble(b)
		respond(b, minPrompt-1, roundTrip)
		require.Positive(t, b.take(1, maxHeadStart, overdue, later), name)
	}
}
