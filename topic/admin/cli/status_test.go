//go:build integration

package cli

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A service whose restore or setup fails has a ready node, and gives the reason only at /ready.
func TestStatusShowsWhyAProgramIsNotReady(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		status     int
		body, want string
	}{
		{http.StatusServiceUnavailable, `{"code":"restore_failed","reason":"no such file"}`, "restore_failed: no such file"},
		{http.StatusOK, `{"code":"ready"}`, "ready"},
		{http.StatusServiceUnavailable, "a proxy's page", "ready"},
	} {
		web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/ready" {
				http.Error(w, c.body, c.status)
			} else {
				fmt.Fprint(w, `{"name":"a","id":1,"code":"ready"}`)
			}
		}))
		t.Cleanup(web.Close)
		node := web.Listener.Addr().String()
		require.Contains(t, mustRun(t, "", "status", "-http", node), node+"  "+c.want+"\n")
	}
}

// What status prints when one node of three answers: partitions that it has no replica
// of are there too, with what is wrong with them.
func TestStatusOfWhatIsNotReached(t *testing.T) {
	on := func(group storage.GroupID, index uint32, nodes ...stele.NodeID) metastore.Partition {
		p := metastore.Partition{Index: index, Group: group}
		for _, n := range nodes {
			p.Replicas = append(p.Replicas, metastore.Assignment{Node: n, Replica: storage.ReplicaID(n)})
		}
		return p
	}
	topics := []stele.Topic{{Name: "lines", Partitions: []metastore.Partition{on(2, 0, 1, 2), on(3, 1, 1, 3), on(4, 2, 2, 3), on(5, 3, 9)}}, {Name: "other", Partitions: []metastore.Partition{on(6, 0, 1)}}}
	lost := []stele.TopicPartition{{Topic: "lines", Partition: 3}}
	names := map[stele.NodeID]string{1: "a", 2: "b", 3: "c"}
	a := &nodeView{http: "a:2"}
	a.Name, a.Code = "a", stele.Ready
	a.Members = []api.MemberAnswer{{Name: "a", HTTP: "a:2"}, {Name: "b", HTTP: "b:2"}, {Name: "c"}}
	a.Groups = []api.GroupAnswer{
		{Group: 1, Role: "leader-active", Leader: "a", Term: 4, Readable: true, HighWatermark: 20},
		{Topic: "lines", Partition: 0, Group: 2, Role: "leader-active", Leader: "a", Term: 2, Readable: true, HighWatermark: 7},
		{Topic: "lines", Partition: 1, Group: 3, Role: "candidate", Term: 5, Readable: true, HighWatermark: 7},
	}
	a.ClusterID = "1d"
	a.Known = api.KnownPartitions(topics, lost, names, "lines")
	a.Leaving = []api.LeavingInfo{{Name: "b", Next: "move its partitions", Blocked: []api.BlockInfo{{Code: "voters", Reason: "add a node"}}}}
	v := view{io: testConsole(nil, nil, nil), nodes: map[string]*nodeView{"a:2": a, "b:2": {http: "b:2", err: errors.New("b:2: connection refused")}}}
	var out bytes.Buffer
	require.NoError(t, v.print(&out))
	require.Equal(t, `NODE  LEADS  GROUPS  HTTP  READINESS
a     2      3       a:2   ready
b                          b:2: connection refused
c                          its HTTP address is not known: give it in -http
cluster 1d

GROUP     LEADER       TERM  START  END  a          b  c
metadata  a            4     0      20   leader     ?  ?
lines/0   a            2     0      7    leader     ?  -
lines/1   none         5     0      7    candidate  -  ?
lines/2   unreachable  0     0      0    -          ?  ?
lines/3   lost         0     0      0    -          -  -
lines/1 has no leader: it needs a majority of its replicas; start their nodes, or if they are lost for good see `+"`cluster recover -h`"+`
lines/2 is unreachable: it is on b, c, and none of them answers; start their nodes, or if they are lost for good see `+"`cluster recover -h`"+`
lines/3 is lost: a forced recovery left no replica of it; copy the other partitions of its topic elsewhere, then delete it
b leaves; next: move its partitions
b waits to leave: add a node
`, out.String())

	g := &groupView{on: map[string]api.GroupAnswer{"a": {Role: "observer", Readable: true}}}
	require.Equal(t, "learner", v.cell(g, "a"), "as members calls it")
}

// Nodes of two clusters are told apart, and not shown as one: by the id, or by the plan
// that began an epoch. Who knows of fewer recoveries only lags, and who is in no cluster
// yet, or does not answer, is of none.
func TestStatusOfTwoClusters(t *testing.T) {
	v := view{nodes: map[string]*nodeView{}}
	add := func(name, id string, plans ...string) {
		n := &nodeView{http: name + ":2"}
		n.Name, n.ID, n.ClusterID = name, 1, id
		for i, p := range plans {
			n.Recoveries = append(n.Recoveries, api.RecoveryInfo{Epoch: uint64(i + 1), Plan: p})
		}
		v.nodes[n.http] = n
	}
	add("a", "1d", "p1", "p2")
	add("b", "1d", "p1")
	add("c", "1d")
	add("w", "")
	v.nodes["w:2"].ID = 0
	v.nodes["x:2"] = &nodeView{http: "x:2", err: errors.New("x:2: connection refused")}
	require.NoError(t, v.mixed())
	add("d", "1d", "q1")
	add("e", "2e")
	require.EqualError(t, v.mixed(), `these nodes are of 3 clusters. One has to be given up, or the addresses are not what was meant: ask the nodes of one alone
  cluster 1d, recovered to epoch 2 by plan p2: a (a:2), b (b:2), c (c:2)
  cluster 1d, recovered to epoch 1 by plan q1: d (d:2)
  cluster 2e: e (e:2)`)
}
