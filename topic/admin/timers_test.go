package admin_test

import (
	"context"
	"fmt"
	"html"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/topictest"
)

// storeCounts returns "timers/undelivered" for each store that has counts, by topic.
func (h *host) storeCounts() map[string]string {
	all := map[string]string{}
	for _, s := range get[[]api.Store](h, "GET /stores") {
		if s.Timers != nil {
			all[s.Topic] = fmt.Sprint(*s.Timers, "/", *s.Undelivered)
		}
	}
	return all
}

// view returns the text of a web page.
func (h *host) view(path string) string {
	status, page := h.do("GET "+path, "Cookie: user=change")
	require.Equal(h, 200, status, page)
	return html.UnescapeString(page)
}

func TestAStoresTimersAreNotThoseOfItsNamesake(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		h.Create("other", stele.TopicConfig{})
		timer := func(id, value string) schedule.Item {
			return schedule.Item{ID: id, Topic: "t", After: time.Hour, Record: stele.Record{Value: []byte(value)}}
		}
		store, err := kv.Open(h.Ctx, h.Node(0), "s", kv.Config{})
		require.NoError(h, err)
		h.OK(store.Commit(h.Ctx, kv.Schedule(timer("i", "of the store")), kv.Schedule(timer("j", "of the store"))))
		scheduler, err := schedule.Open(h.Ctx, h.Node(0), "s", schedule.Config{})
		require.NoError(h, err)
		require.NoError(h, scheduler.Add(h.Ctx, timer("i", "of the scheduler")))

		time.Sleep(time.Second)
		require.Equal(h, map[string]string{"_stele.kv.s": "2/0", "_stele.schedule.s": "1/0"}, h.storeCounts())
		require.Len(h, get[api.Page[api.Scheduled]](h, "GET /schedules/s/entries?kv=true").Items, 2)
		require.Equal(h, "of the store", *get[api.Scheduled](h, "GET /schedules/s/entry?id=i&kv=true").Value)
		require.Equal(h, "of the scheduler", *get[api.Scheduled](h, "GET /schedules/s/entry?id=i").Value)

		h.dryRun("DELETE /topics/t", "the key-value store s, with records that wait for it: 2\n", "the scheduler s, with records that wait for it: 1\n")
		require.Empty(h, h.dryRun("DELETE /topics/other").Dependents)
		h.dryRun("DELETE /topics/_stele.kv.s", "timers deleted: 2\n")
		h.dryRun("DELETE /topics/_stele.schedule.s", "timers deleted: 1\n")
		h.dryRun("DELETE /schedules/s/entry?id=i&kv=true", "a record of the key-value store s", "schedule add -store s -id i -topic t -kv ")

		// The console leads from the keys to the timers, and its form cancels the store's own.
		const timers = "store?kind=schedule&kv=true&store=s"
		require.Contains(h, h.view("/console/store?kind=kv&store=s"), timers)
		form := regexp.MustCompile(`"do\?([^"]*cancelScheduled[^"]*)"`).FindStringSubmatch(h.view("/console/" + timers))[1]
		require.Contains(h, h.view("/console/do?"+form), timers)
		status, page := h.do("POST /console/do "+form+"&confirm=s",
			"Cookie: user=change", "Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
		require.Equal(h, 200, status, page)
		get[api.Added](h, "POST /schedules/s/entry?id=k&topic=t&after=1h&kv=true")

		var ids []string
		for it, err := range store.Scheduler().All(h.Ctx) {
			require.NoError(h, err)
			ids = append(ids, it.ID)
		}
		require.Equal(h, []string{"j", "k"}, ids)
		require.Len(h, get[api.Page[api.Scheduled]](h, "GET /schedules/s/entries").Items, 1)

		handle := store.Worker(func(_ context.Context, tx *kv.Tx, _ stele.QueueMessage) error { tx.Add(kv.Put("k", nil)); return nil })
		require.NoError(h, handle(h.Ctx, topictest.Job(stele.Record{})))
		require.Regexp(h, `>_stele/handled/=/[\w/-]+</code><small>revision \d+</small>`, h.view("/console/store?kind=kv&store=s&prefix=_stele/"))
	})
}

func TestRedirectMovesOnlyTheRecordsOfAPermanentlyDeletedTopic(t *testing.T) {
	withHost(t, func(h *host) {
		old := h.Create("t", stele.TopicConfig{Partitions: 3}).Incarnation.String()
		h.Create("new", stele.TopicConfig{Partitions: 1})
		scheduler, err := schedule.Open(h.Ctx, h.Node(0), "s", schedule.Config{})
		require.NoError(h, err)
		redirect := func(from, topic string) int {
			status, _ := h.do("POST /schedules/s/redirect?from="+from+"&topic="+topic, bearer)
			return status
		}

		const due = 5000 // more than one command moves
		require.NoError(h, scheduler.Add(h.Ctx, slices.Repeat([]schedule.Item{{Topic: "t", After: 10 * time.Second}}, due)...))
		require.NoError(h, scheduler.Add(h.Ctx, schedule.Item{ID: "later", Topic: "t", After: time.Hour}))
		require.Equal(h, 400, redirect(old, "new"), "the topic exists")

		require.NoError(h, h.Node(0).DeleteTopic(h.Ctx, "t"))
		time.Sleep(11 * time.Second)
		require.Equal(h, 400, redirect("t", "new"))
		require.Equal(h, 404, redirect(old, "absent"))
		require.Equal(h, 400, redirect(old, scheduler.Topic()))

		require.Equal(h, 2, redirect(old, "new")/100)
		time.Sleep(time.Second)
		require.Len(h, h.Read("new"), due)
		require.Equal(h, "new", get[api.Scheduled](h, "GET /schedules/s/entry?id=later").Topic)
		require.Equal(h, 400, redirect(old, "new"), "nothing is left")
	})
}

// highest returns the highest series of a metric, or -1 if it has none.
func highest(t testing.TB, r *prometheus.Registry, name string) float64 {
	families, err := r.Gather()
	require.NoError(t, err)

	value := -1.0
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == name {
				value = max(value, m.GetGauge().GetValue()+m.GetCounter().GetValue())
			}
		}
	}
	return value
}

func TestUndeliveredRecordsAreCounted(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		members, own := prometheus.NewRegistry(), prometheus.NewRegistry()
		h := newHost(t, 3, func(cfg *stele.Config) { cfg.NoRebalance, cfg.Metrics = true, members })

		// The first node serves the API, so the topic must be on another.
		topic := ""
		for i := 0; topic == "" || h.Leader(topic, 0) == 0; i++ {
			topic = h.Create(fmt.Sprint("t", i), stele.TopicConfig{Replicas: 1}).Name
		}
		holder := h.Leader(topic, 0)

		store, err := kv.Open(h.Ctx, h.Node(0), "s", kv.Config{})
		require.NoError(h, err)
		remote, err := kv.Open(h.Ctx, h.Connect(func(cfg *stele.ClientConfig) { cfg.Metrics = own }), "s", kv.Config{})
		require.NoError(h, err)

		produce := kv.Produce(topic, stele.Record{})
		h.OK(store.Commit(h.Ctx, produce, kv.Schedule(schedule.Item{Topic: topic, After: time.Hour})))
		h.OK(remote.Commit(h.Ctx, produce))
		require.Zero(h, highest(h, members, "stele_kv_commits_returned_early_total"))
		require.Zero(h, highest(h, own, "stele_kv_commits_returned_early_total"))

		time.Sleep(time.Second)
		h.Kill(holder)
		for _, s := range []*kv.Store{store, remote, remote} {
			h.OK(s.Commit(h.Ctx, produce))
		}
		time.Sleep(time.Second)

		require.EqualValues(h, 1, highest(h, members, "stele_kv_commits_returned_early_total"))
		require.EqualValues(h, 2, highest(h, own, "stele_kv_commits_returned_early_total"))
		require.EqualValues(h, 1, highest(h, members, "stele_state_timers"))
		require.EqualValues(h, 3, highest(h, members, "stele_state_undelivered"))
		require.Equal(h, map[string]string{"_stele.kv.s": "1/3"}, h.storeCounts())
		require.Contains(h, h.view("/console/"), "<small>timers: 1</small> <small>undelivered: 3</small>")
		require.Contains(h, h.view("/ui"), `<td class="n">1<td class="n">3<td`)
		h.dryRun("DELETE /topics/_stele.kv.s", "undelivered records deleted: 3\n")
		h.dryRun("DELETE /topics/"+topic, "perhaps the key-value store s, with undelivered records for this or other topics: 3\n")

		h.Restart(holder)
		h.Until("the records have arrived", func() bool { return h.storeCounts()["_stele.kv.s"] == "1/0" })
	})
}

func TestADeletionDoesNotWaitForAStoreThatIsDown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3, func(cfg *stele.Config) { cfg.NoRebalance = true })
		h.Create("t", stele.TopicConfig{})

		// The first node serves the API, so the store must be on another.
		holder := 0
		for i := 0; holder == 0; i++ {
			store, err := kv.Open(h.Ctx, h.Node(0), fmt.Sprint("s", i), kv.Config{Replicas: 1})
			require.NoError(h, err)
			holder = h.Leader(store.Topic(), 0)
		}
		h.Kill(holder)
		time.Sleep(15 * time.Second)

		began := time.Now()
		h.dryRun("DELETE /topics/t", "(no replica has reported)")
		require.Less(h, time.Since(began), time.Second)
	})
}

func TestStoresAreShownAtClusterVersion11(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 1, func(cfg *stele.Config) { cfg.MaxVersion = 11 })
		h.Create("t", stele.TopicConfig{})
		store, err := kv.Open(h.Ctx, h.Node(0), "s", kv.Config{})
		require.NoError(h, err)
		h.OK(store.Put(h.Ctx, "the key", nil))

		require.Equal(h, map[string]string{"_stele.kv.s": "0/0"}, h.storeCounts())
		require.Contains(h, h.view("/console/store?kind=kv&store=s"), "the key")
		for _, topic := range []string{"t", "_stele.kv.s"} {
			e := h.dryRun("DELETE /topics/" + topic)
			require.NotContains(h, e.Text("stele"), "not known")
		}

		_, body := h.do("GET /schedules/s/entries?kv=true", bearer)
		require.Contains(h, body, `"code":"cluster_version"`)
	})
}
