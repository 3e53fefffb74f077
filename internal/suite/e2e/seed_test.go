//go:build integration

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// InitialState is applied once, regardless of restarts and later configuration changes. A deleted
// topic stays deleted, a changed setting stays changed, and nothing is added.
//
// Property: J19
func TestInitialStateIsMadeOnce(t *testing.T) {
	initial := stele.InitialState{
		Settings: map[string]string{"region": "north", "tier": "gold"},
		Topics:   []stele.TopicSpec{{Name: "orders", Config: stele.TopicConfig{Partitions: 2}}, {Name: "mails"}},
	}
	config := func(cfg *stele.Config) { cfg.InitialState = initial }
	testcluster.Run(t, testcluster.Options{Seed: 51, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		topics := func(i int) (names []string) {
			all, err := c.Node(i).ListTopics(t.Context())
			require.NoError(t, err)
			for _, topic := range all {
				names = append(names, topic.Name)
			}
			return names
		}
		requireSetting := func(i int, key, want string) {
			t.Helper()
			value, ok, err := internalsOf(c.Node(i)).Meta.Setting(key)
			require.NoError(t, err)
			require.Equal(t, want != "", ok, "%s on member %d", key, i)
			require.Equal(t, want, value, "%s on member %d", key, i)
		}
		c.Eventually(func() bool { return len(topics(0)) == 2 }, "it is made")
		c.Sleep(10 * time.Second)
		for i := range c.Size() {
			require.ElementsMatch(t, []string{"orders", "mails"}, topics(i), "by one of the three")
			requireSetting(i, "region", "north")
			requireSetting(i, "tier", "gold")
		}
		before := incarnations(t, c.Node(1))
		require.NoError(t, c.Node(2).DeleteTopic(t.Context(), "orders"))
		require.NoError(t, internalsOf(c.Node(1)).Meta.SetSetting(t.Context(), "region", "west"))

		// They start again, and each is configured otherwise.
		initial.Settings = map[string]string{"region": "south", "tier": "lead", "zone": "a"}
		initial.Topics = append(initial.Topics, stele.TopicSpec{Name: "bills"})
		c.PowerLossAll()
		c.StartAll()
		c.Sleep(time.Minute)
		for i := range c.Size() {
			require.Equal(t, []string{"mails"}, topics(i))
			require.Equal(t, before["mails"], incarnations(t, c.Node(i))["mails"])
			requireSetting(i, "region", "west")
			requireSetting(i, "tier", "gold")
			requireSetting(i, "zone", "")
		}
	})
}

// seedSlowly gives a node an initial topic, and a disk on which creating that takes time.
func seedSlowly(cfg *stele.Config) {
	cfg.InitialState = stele.InitialState{Topics: []stele.TopicSpec{{Name: "orders"}}}
	cfg.FS.(*simfs.FS).SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
			time.Sleep(20 * time.Millisecond)
		}
		return nil
	})
}

func TestTheFirstCallFindsTheInitialTopics(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		virtual.Test(t, func(t *testing.T) {
			c := topictest.Start(t, nodes, seedSlowly)
			for i := range nodes {
				all, err := c.Node(i).ListTopics(t.Context())
				require.NoError(t, err)
				require.Len(t, all, 1, "on member %d of %d", i, nodes)
			}
		})
	}
}

func incarnations(t *testing.T, n *stele.Node) map[string]string {
	all, err := n.ListTopics(t.Context())
	require.NoError(t, err)
	lives := map[string]string{}
	for _, topic := range all {
		lives[topic.Name] = topic.Incarnation.String()
	}
	return lives
}
