package topic_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Every request and stream is refused without effect if it names another incarnation, a missing
// partition, the wrong group, or a replica that is not the sender's.
//
// Property: I8, I4
func TestRequestsForOthersAreDropped(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 3, 92, nil)
		old := c.Create("orders", 1)
		require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
		made := c.Create("orders", 1)
		n := c.Leader("orders", 0)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		_, err := p.Produce(t.Context(), "orders", rig.Record("mine"))
		require.NoError(t, err)
		part := made.Partitions[0]
		asker := part.Replicas[slices.IndexFunc(part.Replicas, func(r metastore.Assignment) bool { return r.Node != n.ID })]
		before := n.Group(made.Incarnation, 0).Status()
		ask := func(method string, request []byte) error {
			if method == "topic.forward" {
				resp, err := n.Topics.HandleCall(t.Context(), asker.Node, method, request)
				require.NoError(t, err)
				return topic.DecodeForwarded(resp)
			}
			if !strings.HasPrefix(method, "topic.f") && method != "topic.aside" || method == "topic.fetch" {
				resp, err := n.Topics.HandleCall(t.Context(), asker.Node, method, request)
				if err != nil {
					return err
				}
				return topic.DecodeResponse(resp)
			}
			s, err := c.Node(asker.Node).OpenStream(t.Context(), n.ID, method)
			require.NoError(t, err)
			defer s.Close()
			_, err = s.Write(request)
			require.NoError(t, err)
			return topic.RefusedFill(s)
		}
		type named struct {
			life      storage.Incarnation
			partition uint32
			group     raftlog.GroupID
			replica   storage.ReplicaID
			only      []string // methods that name it; none: all
		}
		streams := []string{"topic.fill", "topic.frames", "topic.aside"}
		for what, f := range map[string]named{
			"an older life":            {old.Incarnation, 0, part.Group, asker.Replica, nil},
			"an older life, as it was": {old.Incarnation, 0, old.Partitions[0].Group, old.Partitions[0].Replicas[0].Replica, nil},
			"no life that ever was":    {storage.Incarnation{9}, 0, part.Group, asker.Replica, nil},
			"no partition":             {made.Incarnation, 1, part.Group, asker.Replica, nil},
			"the older group":          {made.Incarnation, 0, old.Partitions[0].Group, asker.Replica, append([]string{"topic.left"}, streams...)},
			"an older stint":           {made.Incarnation, 0, part.Group, old.Partitions[0].Replicas[0].Replica, append([]string{"topic.transfer"}, streams...)},
			"another node's replica":   {made.Incarnation, 0, part.Group, n.Group(made.Incarnation, 0).Replica(), streams},
		} {
			asked := 0
			for _, method := range slices.Sorted(maps.Keys(topic.Calls())) {
				if method == "topic.time" || method == "topic.collect" || method == "topic.broker" || method == "topic.moves" || method == "topic.disk" || method == "topic.archive" || f.only != nil && !slices.Contains(f.only, method) {
					continue // those name no partition
				}
				batch := rig.Encode(batch.Info{Incarnation: f.life}, someTime, rig.Record("strange"))
				request, err := topic.ForeignRequest(method, f.life, f.partition, f.group, f.replica, batch)
				require.NoError(t, err)
				require.Error(t, ask(method, request), "%s: %s", what, method)
				asked++
			}
			require.GreaterOrEqual(t, asked, 3)
		}
		rig.Pass(3 * time.Second)
		after := n.Group(made.Incarnation, 0).Status()
		require.Equal(t, before.Term, after.Term)
		require.Equal(t, before.Last, after.Last, "nothing was appended, nor closed")
		_, err = p.Produce(t.Context(), "orders", rig.Record("mine, too"))
		require.NoError(t, err)
		require.Equal(t, []string{"mine", "mine, too"}, n.Dump("orders", 0))

		// Correctly addressed requests are served.
		for _, method := range []string{"topic.fetch", "topic.offsets", "topic.sums", "topic.fill"} {
			request, err := topic.ForeignRequest(method, made.Incarnation, 0, part.Group, asker.Replica, nil)
			require.NoError(t, err)
			require.NoError(t, ask(method, request), method)
		}
	})
}
