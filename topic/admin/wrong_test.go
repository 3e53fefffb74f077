package admin_test

import (
	"context"
	"encoding/json"
	"fmt"
	"html"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

// stick creates a topic of three records, and runs a group that is stuck at the second.
func (h *host) stick(group, topic string) {
	h.Create(topic, stele.TopicConfig{})
	h.Write(topic, 0, feature.Words(`{"cents":1} {"id":7,"cents":"many"} {"cents":3}`)...)
	c, err := h.Node(0).NewConsumer(h.Ctx, stele.ConsumerConfig{Group: group, Topics: []string{topic}, RetryDelay: time.Second})
	require.NoError(h, err)
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		_ = c.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error { // it ends with ctx
			return json.Unmarshal(r.Value, new(struct{ Cents int }))
		})
	})
	h.Cleanup(func() {
		stop()
		running.Wait()
	})
	h.Until("the group is stuck", func() bool { return h.offset(group) == 1 })
}

func (h *host) offset(group string) stele.Offset {
	return get[api.Group](h, "GET /groups/"+group).Partitions[0].Offset
}

// page returns a page of the console.
func (h *host) page(path string) string {
	h.Helper()
	status, page := h.do("GET /console/"+path, bearer)
	require.Equal(h, 200, status, "%s: %s", path, page)
	return page[strings.Index(page, "<main>"):]
}

// linkOf returns the target of the link whose text begins with label.
func (h *host) linkOf(page, label string) string {
	h.Helper()
	m := regexp.MustCompile(`href="([^"]*)">(<b>)?` + regexp.QuoteMeta(label)).FindStringSubmatch(page)
	require.NotNil(h, m, "no link %q in %s", label, page)
	return html.UnescapeString(m[1])
}

// fieldsOf returns what a browser sends for the inputs of a page.
func fieldsOf(page string) url.Values {
	values := url.Values{}
	for _, m := range regexp.MustCompile(`<input [^>]*name="([^"]*)" value="([^"]*)"|<select name="([^"]*)">.*selected>(\w+)`).FindAllStringSubmatch(page, -1) {
		values.Set(m[1]+m[3], html.UnescapeString(m[2]+m[4]))
	}
	return values
}

// send submits a form, and confirms its effect if that is shown. It returns the status and the
// page, or where it is sent.
func (h *host) send(form url.Values) (int, string) {
	w := h.serve("POST /console/do "+form.Encode(), bearer, "Content-Type: application/x-www-form-urlencoded")
	if shown := fieldsOf(w.Body.String()).Get("shown"); w.Code == 200 && shown != "" && shown != form.Get("shown") {
		form.Set("shown", shown)
		return h.send(form)
	}
	return w.Code, w.Header().Get("Location") + w.Body.String()
}

func TestStuckRecordIsShownAndSkipped(t *testing.T) {
	withHost(t, func(h *host) {
		require.Contains(h, h.page(""), "No problems")
		h.stick("g", "t")
		time.Sleep(2 * time.Minute)
		overview := h.page("")
		require.Regexp(h, `(?s)>g</a> <small>t</small>.*?>1\s.*?>2\s`, overview, "its members and lag")
		group := h.page(h.linkOf(overview, "Group g is stuck at offset 1"))
		require.Contains(h, html.UnescapeString(group), "{\n  \"id\": 7,\n  \"cents\": \"many\"\n}")
		require.Contains(h, group, "cannot unmarshal")
		require.Contains(h, group, "<code>stele group skip -group g -topic t -partition 0 -offset 1"+here+"</code>", "advice that is safe to repeat")
		_, limited := h.do("GET /console/group?group=g", "Cookie: user=describe")
		require.Contains(h, limited, "is stuck")
		require.NotRegexp(h, "many|unmarshal|Skip this", limited)

		form := fieldsOf(h.page(h.linkOf(group, "Skip this record")))
		form.Set("confirm", "g")
		status, result := h.send(form)
		require.Equal(h, http.StatusSeeOther, status, result)
		require.Contains(h, h.page(result), "undo: stele group seek -group g -topic t -partition 0 -to 1"+here)
		h.Until("the group goes on", func() bool { return h.offset("g") == 3 })
		require.Contains(h, h.page(""), "No problems")

		form.Set("form", "of-a-tab-that-was-left-open")
		status, result = h.send(form)
		require.Equal(h, 400, status)
		require.Contains(h, result, "has already passed offset 1")
	})
}

func TestSkipTakesOnlyTheNextRecord(t *testing.T) {
	withHost(t, func(h *host) {
		h.stick("g", "t")
		for query, want := range map[string]string{
			"topic=t&partition=0&offset=0": "already passed", "topic=t&partition=0&offset=2": "is only at offset 1",
			"topic=t&partition=0&offset=3": "has no offset 3", "topic=t&partition=1&offset=1": "does not consume", "topic=u&partition=0&offset=1": "does not consume",
		} {
			for _, prefix := range []string{"", api.DryRun} {
				status, body := h.do("POST "+prefix+"/groups/g/skip?"+query, bearer)
				require.Equal(h, 400, status, body)
				require.Contains(h, body, want)
			}
		}
		require.EqualValues(h, 1, h.offset("g"))
	})
}

func TestProblemsLinkToTheirSubjects(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		for want, c := range map[string]struct {
			kind *problem.Kind
			of   problem.Subject
		}{
			"queue?queue=sender&state=dead&topic=emails": {problem.DeadLettersWaiting, problem.Subject{Topic: "emails", Queue: "sender"}},
			"queue?queue=sender&topic=emails":            {problem.JobsWaiting, problem.Subject{Topic: "emails", Queue: "sender"}},
			"group?group=totals":                         {problem.WorkerFailing, problem.Subject{Worker: "w", Node: "x", Group: "totals"}},
			"store?kind=kv&store=config":                 {problem.MachineStopped, problem.Subject{Topic: "_stele.kv.config", Node: "x"}},
			"topic?topic=orders":                         {problem.RetentionHeld, problem.Subject{Topic: "orders"}},
			"#groups":                                    {problem.PartitionsOffline, problem.Subject{Topic: "+coord"}},
			"#archive":                                   {problem.ArchiveStoreDown, problem.Subject{Node: "x"}},
			"#members":                                   {problem.DiskFull, problem.Subject{Node: "x"}},
		} {
			tracker := h.Node(0).Internals().Problems.Track(&problem.Kind{Code: c.kind.Code, Title: "Sample"})
			tracker.Fail(c.of, os.ErrClosed)
			overview := h.page("")
			require.Contains(h, html.UnescapeString(overview), `href="`+want+`"><b>`, c.kind.Code)
			if id, ok := strings.CutPrefix(want, "#"); ok {
				require.Contains(h, overview, `id="`+id+`"`)
			} else {
				h.page(want)
			}
			tracker.End()
		}
	})
}

func TestEveryLinkedOperationHasAForm(t *testing.T) {
	markup, err := os.ReadFile("internal/console/assets/console.html")
	require.NoError(t, err)
	links := regexp.MustCompile(`(?:do\?op=|"do" "op" ")(\w+)`).FindAllStringSubmatch(string(markup), -1)
	require.NotEmpty(t, links)
	for _, m := range links {
		require.True(t, slices.ContainsFunc(server.Operations(), func(o *server.Op) bool { return o.Name == m[1] && o.Form != nil }), m[1])
	}
}

func TestOverviewNeedsNoQuorum(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		h.Create("t", stele.TopicConfig{})
		require.NoError(h, h.Node(0).ResetGroup(h.Ctx, "g", "t", stele.FromStart()))
		for _, name := range strings.Fields("u v w") {
			h.Create(name, stele.TopicConfig{})
		}
		h.Kill(1)
		h.Kill(2)
		time.Sleep(10 * time.Second)
		began := time.Now()
		overview := h.page("")
		require.Less(h, time.Since(began), 2*time.Second)
		require.Contains(h, overview, "Node "+h.Node(1).Name()+" does not respond")
		require.Equal(h, 1, strings.Count(overview, "<code>partitions_offline</code>"), "the effects do not bury their cause")
		require.Contains(h, overview, "4 more like it")
		require.Contains(h, overview, "Groups whose coordinator has no reachable leader are not shown")
		require.Contains(h, h.page("topic?topic=t"), h.Node(1).Name()+"</span>", "the nodes to start")
		require.Len(h, get[[]api.Placement](h, "GET /topics/+coord/partitions?local=true"), 16)
	})
}

func TestFormsShowAndKeepCurrentSettings(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Retention: stele.Retention{Age: 14 * 24 * time.Hour, Bytes: 10e9}})
		h.Create("dead", stele.TopicConfig{})
		h.OK(h.Node(0).CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead", Visibility: time.Hour}))
		form := fieldsOf(h.page("do?op=configureTopic&topic=t"))
		require.Equal(h, "14d 10GB false", fmt.Sprint(form.Get("keep-age"), " ", form.Get("keep-bytes"), " ", form.Get("compact")))
		get[api.TopicSettings](h, "PATCH /topics/t/settings?keep-bytes=20GB") // by another operator
		form.Set("confirm", "t")
		form.Set("keep-age", "")
		status, _ := h.send(form)
		require.Equal(h, 400, status, "an emptied setting is not ignored")
		form.Set("keep-age", "30d")
		_, result := h.send(form)
		require.Regexp(h, `keep-age +30d\nkeep-bytes +20GB\n`, h.page(result))
		for _, path := range []string{"", "topic?topic=t", "queue?topic=t&queue=q", "do?op=configureQueue&topic=t&queue=q"} {
			require.NotRegexp(h, `\dm0s`, h.page(path))
		}

		form = fieldsOf(h.page("do?op=configureQueue&topic=t&queue=q"))
		require.Equal(h, "1h dead", form.Get("visibility")+" "+form.Get("dead-letter"))
		form.Set("confirm", "q")
		form.Set("dead-letter", "")
		h.send(form)
		require.Empty(h, get[api.Queue](h, "GET /topics/t/queues/q").DeadLetter)
	})
}

func TestReloadingAResultRepeatsNothing(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		form := fieldsOf(h.page("do?op=pauseQueue&topic=emails&queue=sender"))
		var results [3]string
		var clicks sync.WaitGroup
		for i := range results {
			clicks.Go(func() { _, results[i] = h.send(form) })
		}
		clicks.Wait()
		for _, result := range results {
			require.True(h, strings.HasPrefix(result, "result?"), result)
			require.Contains(h, h.page(result), "paused sender")
		}
		require.Equal(h, 2, h.audit.FilterField(zap.String("operation", "pauseQueue")).Len(), "it started and ended once")
		_, page := h.do("GET /console/"+results[0], "Cookie: user=describe")
		require.NotContains(h, page, "paused sender", "a result is only for its user")
	})
}

func TestResultBehindALoadBalancer(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 2)
		h.Create("t", stele.TopicConfig{Replicas: 1})
		h.OK(h.Node(0).CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{}))
		_, result := h.send(fieldsOf(h.page("do?op=pauseQueue&topic=t&queue=q")))
		handler, err := admin.New(h.Node(1), admin.Config{Token: token})
		require.NoError(h, err)
		other := &host{Fixture: h.Fixture, mux: http.NewServeMux()}
		other.mux.Handle("/ops/stele/", http.StripPrefix("/ops/stele", handler))
		for redirects := 0; ; redirects++ {
			w := other.serve("GET /console/"+result, bearer)
			if w.Code != http.StatusSeeOther {
				require.Positive(h, redirects)
				require.Regexp(h, `(?s)It was done.*audit log of node `+h.Node(0).Name()+`.*queue\?queue=q&amp;topic=t`, w.Body.String())
				return
			}
			require.Less(h, redirects, 19, "browsers give up")
			result = "result" + w.Header().Get("Location")
			require.Contains(h, h.page(result), "paused q")
		}
	})
}

func TestOnlyHarmlessJSONIsIndented(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		deep := strings.Repeat("[", 5000) + strings.Repeat("]", 5000)
		for i, c := range []struct{ value, want string }{
			{`[12345678901234567890,1e999]`, "[\n  12345678901234567890,\n  1e999\n]"}, {deep, deep}, {`{"a":1} {"b":2}`, `{"a":1} {"b":2}`},
			{"{\"a\":\"\u202e\"}", `"{\"a\":\"\u202e\"}"`}, {`{"a":`, `{"a":`}, {"7", "7"},
		} {
			h.Write("t", 0, stele.Record{Value: []byte(c.value)})
			require.Contains(h, html.UnescapeString(h.page(fmt.Sprint("topic?topic=t&n=1&from=", i))), "<pre>"+c.want+"</pre>")
		}
	})
}

// Following the cursors yields the records in the reverse order of writing.
func TestNewestFirstMergesPartitions(t *testing.T) {
	longtest.SkipSlow(t)
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Partitions: 4})
		random, records, want := rand.New(rand.NewPCG(1, 2)), map[uint32][]stele.Record{}, map[string][]int{}
		for i := range 300 {
			r := stele.Record{Key: fmt.Append(nil, random.IntN(20)), Timestamp: time.UnixMilli(int64(1 + i)), Value: make([]byte, i%50/49*300_000)}
			p := uint32(random.IntN(5) % 3)
			records[p] = append(records[p], r)
			want[""], want[string(r.Key)] = append(want[""], 1+i), append(want[string(r.Key)], 1+i)
		}
		for p, list := range records {
			h.Write("t", p, list...)
		}
		for _, key := range []string{"", "3", "none"} {
			for _, n := range []int{7, 1000} {
				var got []int
				for cursor, more := "", true; more; more = cursor != "" {
					page := get[api.Page[api.Record]](h, fmt.Sprintf("GET /topics/t/browse?newest=true&key=%s&n=%d&cursor=%s", key, n, cursor))
					for _, r := range page.Items {
						require.Len(h, *r.Value, int(r.Timestamp-1)%50/49*300_000)
						got = append(got, int(r.Timestamp))
					}
					cursor = page.Cursor
				}
				slices.Reverse(got)
				require.Equal(h, want[key], got, "key %q, n=%d", key, n)
			}
		}
	})
}

// Compaction leaves a hole that is larger than what is read at once, and trimming moves the start.
func TestNewestFirstAndSkipAcrossAHole(t *testing.T) {
	withHost(t, func(h *host) {
		const kept, replaced = 20_000, 40_000
		h.Create("t", stele.TopicConfig{Compact: true, Retention: stele.Retention{Age: 24 * time.Hour}})
		records := make([]stele.Record, kept+replaced)
		for i := range records {
			records[i] = stele.Record{Key: fmt.Append(nil, min(i, kept)), Value: []byte("v")}
		}
		for some := range slices.Chunk(records, 5000) {
			h.Write("t", 0, some...)
		}
		for _, request := range []string{"POST /topics/t/compact?timeout=5m", "DELETE /topics/t/records?partition=0&before=5"} {
			status, body := h.do(request, bearer)
			require.Less(h, status, 300, body)
		}
		offsets := func(query string) (all []int64) {
			for _, r := range get[api.Page[api.Record]](h, "GET /topics/t/browse?newest=true&"+query).Items {
				all = append(all, r.Offset)
			}
			return all
		}
		require.Equal(h, []int64{kept + replaced - 1, kept - 1, kept - 2}, offsets("n=3"))
		require.Equal(h, []int64{5}, offsets("key=5"))
		require.Empty(h, offsets("key=4"))

		require.NoError(h, h.Node(0).ResetGroup(h.Ctx, "g", "t", stele.FromOffset(kept)))
		get[api.OrderAnswer](h, fmt.Sprint("POST /groups/g/skip?topic=t&partition=0&offset=", kept+replaced-1))
		require.EqualValues(h, kept+replaced, h.offset("g"))
	})
}
