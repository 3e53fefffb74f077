package topic_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
)

// More directories fail to be reclaimed than one pass tries. They back off and do not starve
// the others.
//
// Property: I4, X2
func TestStuckClaimsDoNotStarveOthers(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 3, 68, nil)
		n := c.Node(3)
		const bad = 70
		for i := range bad {
			made, err := c.Node(1).Meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: fmt.Sprintf("bad-%02d", i)})
			require.NoError(t, err)
			require.NoError(t, c.Node(1).Meta.SetTopicDeleting(t.Context(), made.Incarnation))
			require.NoError(t, c.Node(1).Meta.SetTopicDeleted(t.Context(), made.Incarnation))
			dir := fmt.Sprintf("data/quarantine/%s@%v~9", made.Name, made.Incarnation) // without its marker
			require.NoError(t, c.Disks[3].MkdirAll(dir+"/0.1", 0o755))
		}
		c.Create("orders", 1)
		rig.Settle(t, "held", func() bool { return len(n.Topics.Status()) == 1 })
		require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
		there := func(name string) (all int) {
			dirs, _ := quarantinedOn(n)
			for _, dir := range append(dirs, dirsOf(n)...) {
				if strings.Contains(dir, "/"+name) {
					all++
				}
			}
			return all
		}
		rig.Settle(t, "reclaimed", func() bool { return there("orders") == 0 })
		rig.Pass(time.Minute)
		require.Equal(t, bad, there("bad"))
		before := n.Meta.ConfirmStats().Confirmed
		rig.Pass(4 * time.Minute)
		tries := n.Meta.ConfirmStats().Confirmed - before
		require.GreaterOrEqual(t, tries, uint64(bad), "they are tried again")
		require.LessOrEqual(t, tries, uint64(6*bad), "and not all the time")
	})
}
