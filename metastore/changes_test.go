package metastore

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

func TestTopicChangesReproduceTheCatalog(t *testing.T) {
	for seed := range uint64(6) {
		log, r := script(seed, 3, 80), rand.New(rand.NewPCG(seed, 2))
		m, leader := mustOpenMachine(t, simfs.New(seed), testGenesis(3)), mustOpenMachine(t, simfs.New(seed), testGenesis(3))
		s, mirror := &Store{machine: m}, map[raftlog.Incarnation]*Topic{}
		var cursor TopicCursor
		for to := raftlog.Index(5); int(to) <= len(log); to += 4 {
			applyTo(t, leader, r, log, to)
			snapshot, overflow := r.IntN(8) == 0, r.IntN(8) == 0
			if snapshot {
				var b bytes.Buffer
				_, err := leader.snapshot(&b)
				require.NoError(t, err)
				require.NoError(t, m.restore(&b))
			}
			applyTo(t, m, r, log, to)
			if overflow {
				m.mu.changeLog.add(m.mu.at.Index, make([]change, maxChangeLog+1))
				require.LessOrEqual(t, len(m.mu.changeLog.topics), maxChangeLog)
			}
			changes, rescanned := s.TopicChanges(&cursor)
			require.Equal(t, to == 5 || snapshot || overflow, rescanned)
			for _, c := range changes {
				require.Same(t, mirror[c.Incarnation], c.Old)
				mirror[c.Incarnation] = c.New
				if c.New == nil {
					delete(mirror, c.Incarnation)
				}
			}
			require.Equal(t, m.mu.catalog.topics, mirror, "seed %d, index %d", seed, to)
			changes, _ = s.TopicChanges(&cursor)
			require.Empty(t, changes)
		}
		require.NoError(t, m.db.close())
		require.NoError(t, leader.db.close())
	}
}
