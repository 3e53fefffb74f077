package metastore

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// A distantMember has a new index in each microsecond. Its responses overtake each other, and some are errors.
type distantMember struct {
	began time.Time

	mu             sync.Mutex
	random         *rand.Rand
	inFlight, peak int
}

func (d *distantMember) index() raftlog.Index {
	return goldenMirrorUpdate().index + raftlog.Index(time.Since(d.began).Microseconds())
}

func (d *distantMember) Call(context.Context, raftlog.NodeID, string, []byte) ([]byte, error) {
	u := goldenMirrorUpdate()
	u.index = d.index()
	u.cluster.Version = OldestVersion

	d.mu.Lock()
	defer d.mu.Unlock()
	d.inFlight++
	d.peak = max(d.peak, d.inFlight)
	took := time.Duration(4+d.random.IntN(5)) * time.Millisecond

	d.mu.Unlock()
	time.Sleep(took)
	d.mu.Lock()

	d.inFlight--
	if d.random.IntN(8) == 0 {
		return nil, ErrUnavailable
	}
	return u.encode(), nil
}

func TestAClientsReadsOverlapAndMissNoEarlierChange(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		member := &distantMember{began: time.Now(), random: rand.New(rand.NewPCG(1, 1))}
		m := newMirror(Config{Caller: member}.withDefaults())

		var callers sync.WaitGroup
		for range 500 {
			time.Sleep(170 * time.Microsecond)
			callers.Go(func() {
				acknowledged := member.index()
				if assert.NoError(t, m.s.Barrier(t.Context())) {
					assert.GreaterOrEqual(t, m.s.machine.applied().Index, acknowledged)
				}
			})
		}
		callers.Wait()
		require.Equal(t, maxMirrorReads, member.peak)
	})
}
