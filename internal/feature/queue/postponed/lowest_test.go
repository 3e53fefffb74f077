package postponed

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

var lowest = Lowest{Partition: 1, Shelf: queuestate.Shelf{ID: 2, Cursor: task(1).Slot}, From: task(2).Slot, Below: 9}

func TestLowestAgreesWithAScan(t *testing.T) {
	require.Equal(t, "0301020a01140209", fmt.Sprintf("%x", lowest.Encode()))

	s, rng := open(t), rand.New(rand.NewPCG(1, 0))
	random := func() queuestate.Slot {
		return queuestate.Slot{Due: 1 + queuestate.Millis(rng.IntN(1<<rng.IntN(30))), Offset: storage.Offset(rng.IntN(100))}
	}
	var tasks []queuestate.Task
	for range 100 {
		tasks = append(tasks, queuestate.Task{Slot: random(), Body: "b"})
	}
	apply(t, s, Put(0, 2, queuestate.Shelf{ID: 2}, tasks), Put(0, 3, queuestate.Shelf{ID: 3}, []queuestate.Task{task(1)}))

	for range 500 {
		q := Lowest{Shelf: queuestate.Shelf{ID: 2, Cursor: random()}, From: random(), Below: random().Offset}
		want := queuestate.Slot{Offset: q.Below}
		for _, t := range tasks {
			if t.Compare(q.Shelf.Cursor) > 0 && byOffset(t.Slot, q.From) >= 0 && byOffset(t.Slot, want) < 0 {
				want = t.Slot
			}
		}

		response, err := s.Query(t.Context(), q.Encode())
		require.NoError(t, err)
		found, at, err := ReadFound(response)
		require.NoError(t, err)
		require.Equal(t, want, at)
		require.Equal(t, want.Due != 0, found)
	}
}
