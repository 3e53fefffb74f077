package topic_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
)

// Topics that cannot be sealed because their only node is down do not delay the deletion of
// another.
func TestDeletionsThatWaitHoldUpNoOthers(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		last := "none"
		for i := range 30 {
			made, err := c.Node(1).Topics.CreateTopic(t.Context(), fmt.Sprintf("topic-%02d", i), metastore.TopicConfig{Partitions: 1, Replicas: 1})
			require.NoError(t, err)
			if made.Partitions[0].Replicas[0].Node != 3 {
				last = made.Name
			}
		}
		c.Crash(3, simfs.Strict)
		n := c.Node(1)
		for _, made := range n.Meta.Topics() {
			require.NoError(t, n.Meta.SetTopicDeleting(t.Context(), made.Incarnation))
		}
		begun := time.Now()
		rig.Settle(t, "deleted", func() bool { _, err := n.Meta.Topic(last); return err != nil })
		require.Less(t, time.Since(begun), 20*time.Second) // virtual
		c.Start(3)
		for range 10 {
			rig.Pass(15 * time.Second)
		}
		require.Empty(t, n.Meta.Topics())
	})
}
