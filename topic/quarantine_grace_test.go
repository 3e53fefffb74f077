package topic_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// While the collector removes one topic, another directory of the next one arrives in quarantine.
func TestADirectoryThatArrivesDuringAPassKeepsItsGrace(t *testing.T) {
	const grace = time.Minute
	virtual.Test(t, func(t *testing.T) {
		names := map[storage.Incarnation]string{}
		var first sync.Once
		c, _ := startReclaiming(t, 1, 76, func(cfg *topic.Config) {
			cfg.QuarantineGrace = grace
			cfg.OnReclaimed = func(got topic.Reclaimed) {
				first.Do(func() {
					delete(names, got.Incarnation)
					for inc, name := range names {
						dir, err := cfg.Store.CreateTopicDir(name, inc)
						assert.NoError(t, err)
						why := storage.Reason{Kind: storage.ReasonDeleted, Text: "late", At: time.Now()}
						assert.NoError(t, cfg.Store.QuarantineTopic(storage.TopicDir{Dir: dir}, why))
					}
				})
			}
		})

		for _, name := range []string{"one", "two"} {
			names[c.Create(name, 1).Incarnation] = name
			require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), name))
		}
		rig.Pass(time.Second)
		c.Crash(1, simfs.Strict)
		rig.Pass(2 * grace) // so that one pass finds both due
		n := c.Start(1)

		rig.Pass(grace / 2)
		kept, _ := quarantinedOn(n)
		require.Len(t, kept, 2, "both directories of the second topic")

		rig.Pass(grace)
		kept, _ = quarantinedOn(n)
		require.Empty(t, kept)
	})
}
