package filewatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBacklog(t *testing.T) {
	const tick = 100 * time.Millisecond
	var w Watch

	small := w.Begin("sync", "journal", 4<<10)
	w.Advance(tick)
	require.Less(t, w.Backlog(), tick, "nothing explains a slow small sync")

	large := w.Begin("sync", "log", 10<<20)
	w.Advance(tick)
	require.InDelta(t, 5, w.Backlog().Seconds(), 0.1)

	w.End(small)
	w.End(large)
	require.Zero(t, w.Backlog())

	for range 50 {
		w.End(w.Begin("sync", "log", 10<<20))
		w.Advance(tick)
	}
	w.Begin("sync", "log", 10<<20)
	for range 20 {
		w.Advance(tick)
	}
	require.Less(t, w.Backlog(), time.Second, "a fast disk that hangs under load gets no more time")
}

func TestOnlyTheNextSyncOfAFileCoversItsDirectWrites(t *testing.T) {
	var w Watch
	w.NoteDirect("log", 10<<20)
	w.NoteDirect("closed", 10<<20)
	w.End(w.Begin("close", "closed", 0))

	w.Begin("sync", "closed", 0)
	require.Zero(t, w.Backlog())

	next := w.Begin("sync", "log", 0)
	require.Equal(t, 5*time.Second, w.Backlog())
	w.End(next)

	w.Begin("sync", "log", 0)
	require.Zero(t, w.Backlog())
	require.Empty(t, w.direct)
}
