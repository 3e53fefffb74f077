package rsm

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestEpochRisesAfterRecoveriesAndRestores(t *testing.T) {
	var p progress
	epochAfter := func(p *progress, tag, recovery uint32) uint32 {
		p.advance(p.next, envelope{tag: tag, recovery: recovery}, 0)
		return p.epoch
	}
	require.EqualValues(t, 0, epochAfter(&p, 1, 0))
	require.EqualValues(t, 2, epochAfter(&p, 1, 2))
	require.EqualValues(t, 2, epochAfter(&p, 1, 1), "a proposer whose metadata lags")
	restored := p
	require.EqualValues(t, 3, epochAfter(&p, 3, 0))
	require.EqualValues(t, 4, epochAfter(&p, 3, 1))
	require.EqualValues(t, 4, epochAfter(&restored, 3, 1), "the recovery lost all entries since the restore")
}

func TestCommandsDuringASnapshotCountTowardsTheNext(t *testing.T) {
	var p progress
	p.advance(0, envelope{tag: 1}, 2000)
	taken := p
	p.advance(1, envelope{tag: 1}, 3000)
	p.noteSnapshot(extent{next: taken.next, size: 10}, taken.bytes)
	require.True(t, p.snapshotDue(3000))
	require.False(t, p.snapshotDue(4000))
}

// Writers overtake each other, crash and trim late. A snapshot that the log continues must remain.
func TestTrimsAlwaysLeaveASnapshot(t *testing.T) {
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var p progress
		var chunks storage.Offset
		var start extent
		var captured, writing, committed, trims []extent
		take := func(from *[]extent) (e extent, ok bool) {
			if ok = len(*from) > 0; ok {
				i := rng.IntN(len(*from))
				e = (*from)[i]
				*from = slices.Delete(*from, i, i+1)
			}
			return e, ok
		}
		for range 200 {
			switch rng.IntN(6) {
			case 0:
				p.advance(p.next, envelope{tag: 1}, 1)
			case 1:
				captured = append(captured, extent{next: p.next, size: 1})
			case 2:
				if e, ok := take(&captured); ok {
					e.first, chunks = chunks, chunks+1
					writing = append(writing, e)
				}
			case 3:
				if e, ok := take(&writing); ok && rng.IntN(4) > 0 {
					p.advance(p.next, envelope{tag: 1}, 1)
					p.noteSnapshot(e, 0)
					committed, trims = append(committed, e), append(trims, p.previous)
				}
			default:
				e, _ := take(&trims)
				start.next, start.first = max(start.next, e.next), max(start.first, e.first)
			}
			usable := func(e extent) bool { return e.next >= start.next && e.first >= start.first }
			require.True(t, start.next == 0 || slices.ContainsFunc(committed, usable), "seed %d", seed)
		}
	}
}
