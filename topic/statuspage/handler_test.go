package statuspage

import (
	"errors"
	"html"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/state"
	"github.com/stelelog/stele/topic/topictest"
)

var tag = regexp.MustCompile(`<[^>]*>`)

// section returns the text of a section of a page.
func section(t *testing.T, page, id string) string {
	t.Helper()
	_, rest, found := strings.Cut(page, `<section id="`+id+`"`)
	require.True(t, found, "no section %s in %s", id, page)
	rest, _, _ = strings.Cut(rest, "</section>")
	return html.UnescapeString(strings.Join(strings.Fields(tag.ReplaceAllString("<"+rest, " ")), " "))
}

func request(h http.Handler, method, query string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(method, "/any/prefix"+query, nil))
	return w
}

func TestPageFollowsTheCluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, 3, func(c *stele.Config) { c.Tick = 0 })
		ctx, node := t.Context(), c.Node(0)
		h := Handler(node)
		show := func(id string) string { return section(t, request(h, "GET", "").Body.String(), id) }
		await := func(id, text string) {
			t.Helper()
			virtual.Until(2*time.Minute, time.Second, func() bool { return strings.Contains(show(id), text) })
			require.Contains(t, show(id), text)
		}
		_, err := node.CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 3})
		require.NoError(t, err)
		queue, err := node.CreateQueue(ctx, "orders", "ship", stele.QueueConfig{})
		require.NoError(t, err)
		producer, err := c.Node(1).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		produce := func(n int) {
			for p := range uint32(3) {
				_, err := producer.ProduceTo(ctx, "orders", p, make([]stele.Record, n)...)
				require.NoError(t, err)
			}
		}
		produce(5)
		require.NoError(t, node.ResetGroup(ctx, "billing", "orders", stele.FromEnd()))
		await("health", "Healthy")

		produce(10)
		require.Contains(t, show("topics"), "orders in sync 3 3 15 ", "the snapshot is shared")
		virtual.Sleep(2 * time.Second)
		require.Contains(t, show("topics"), "orders in sync 3 3 45 ")
		require.Contains(t, show("throughput"), " 15 records/s")
		require.Regexp(t, `billing orders node-\d 0 30$`, show("groups"))
		require.Contains(t, show("queues"), "ship orders 45 0 0 0 0")
		require.NoError(t, queue.Replay(ctx, stele.FromEnd()))
		await("queues", "ship orders 0 ")

		virtual.Sleep(10 * time.Second) // idle partitions must notice the crash too
		require.Contains(t, show("health"), "Healthy")
		c.Kill(2)
		await("health", "Degraded Node node-2 does not respond")
		await("health", "Topic orders has partitions with too few live replicas 3 of 3 partitions")
		await("health", "Topic +coord has partitions with too few live replicas 16 of 16 partitions")
		await("members", "node-2 dead")
		require.Regexp(t, `billing orders node-[01] 0 30$`, show("groups"))

		c.Kill(1)
		await("health", "Critical No reachable node is ready")
		await("health", "Topic orders has partitions without a leader or a majority 3 of 3 partitions")
		await("health", "Topic +coord has partitions without a leader or a majority 16 of 16 partitions")
		c.Restart(0)
		h = Handler(c.Node(0))
		require.Contains(t, show("health"), "Critical")

		c.Restart(1)
		c.Restart(2)
		await("health", "Healthy")
		c.Kill(0)
		await("members", "node-0 closed")
	})
}

// startWithSpare starts three nodes. Once topic orders exists, fillTables stalls a move of
// orders/7 to a fourth node, and has node-1 quarantine a directory.
func startWithSpare(t *testing.T) (c *topictest.Cluster, fillTables func()) {
	var second stele.Config
	c = topictest.Start(t, 3, func(c *stele.Config) {
		c.Tick, c.NoRebalance, c.Observer = 0, true, c.Name == "node-3"
		if c.Name == "node-1" {
			second = *c
		}
	})
	return c, func() {
		require.NoError(t, second.FS.MkdirAll(second.FS.PathJoin(second.Dir, "topics", "stray"), 0o755))
		topics, err := second.FS.OpenDir(second.FS.PathJoin(second.Dir, "topics"))
		require.NoError(t, err)
		require.NoError(t, errors.Join(topics.Sync(), topics.Close()))
		c.Restart(1)
		c.WaitReady()
		c.Kill(c.Add())
		require.NoError(t, c.Node(0).MoveReplica(t.Context(), stele.TopicPartition{Topic: "orders", Partition: 7}, "node-2", "node-3"))
	}
}

func TestMovesAndQuarantine(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, fillTables := startWithSpare(t)
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 8})
		require.NoError(t, err)
		fillTables()
		virtual.Sleep(10 * time.Second)
		page := request(Handler(c.Node(0)), "GET", "").Body.String()
		require.Regexp(t, `orders/7 node-2 node-3 Jan 1 00:00 UTC stuck copying: .* [1-9]\d*$`, section(t, page, "moves"))
		require.Contains(t, page, `title="Not responding">node-3</s>`)
		require.Contains(t, section(t, page, "quarantine"), "node-1 misnamed needs a decision 1 ")
		require.Contains(t, section(t, page, "health"), "Node node-1 has data in quarantine")
	})
}

func TestRequestsBeforeTheClusterForms(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 3}, func(c *testcluster.Cluster) {
		require.NoError(c.T, c.OpenContext(c.T.Context(), 0, c.Config(0)))
		h := Handler(c.Node(0))
		require.Contains(c.T, request(h, "GET", "?page=9223372036854775807&table=topics").Body.String(), "waiting-for-members")
		require.Equal(c.T, http.StatusMethodNotAllowed, request(h, "POST", "").Code)
		for _, bad := range []string{"?page=0", "?page=x", "?q=" + strings.Repeat("x", maxSearch+1)} {
			require.Equal(c.T, http.StatusBadRequest, request(h, "GET", bad).Code, bad)
		}
		require.Equal(c.T, http.StatusServiceUnavailable, request(Handler(nil), "GET", "").Code)
	})
}

type panicking struct{ state.Machine[int] }

func (panicking) Apply(state.Entry) (int, error) { panic("<b>bug</b>") }

func TestPageShowsAFailedStateMachine(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := topictest.Start(t, 1).Node(0)
		r, err := state.Open(t.Context(), node, "bank", panicking{}, state.Config{})
		require.NoError(t, err)
		show := func() string { return request(Handler(node), "GET", "").Body.String() }
		require.Contains(t, section(t, show(), "machines"), "_stele.state.bank "+node.Name()+" serving 0 0")
		_, err = r.Propose(t.Context(), nil)
		require.ErrorIs(t, err, state.ErrFailed)
		require.Contains(t, section(t, show(), "machines"), " failed 0 1")
		require.Contains(t, show(), "&lt;b&gt;bug")
	})
}
