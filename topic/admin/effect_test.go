package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
)

// here ends the commands that a host prints.
const here = " -http https://localhost/ops/stele"

// dryRun checks that the effect of a request has some texts, and returns it.
func (h *host) dryRun(request string, texts ...string) api.Effect {
	h.Helper()
	e := get[api.Effect](h, strings.Replace(request, " ", " "+api.DryRun, 1))
	for _, text := range texts {
		require.Contains(h, e.Text("stele"), text, request)
	}
	return e
}

// logged returns the effect in the last audit entry with a message.
func (h *host) logged(message string) api.Effect {
	entries := h.audit.FilterMessage(message).All()
	return entries[len(entries)-1].ContextMap()["effect"].(api.Effect)
}

func TestEffectsNameWhatDependsOnATopic(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		node := h.Node(0)
		h.Create("copy", stele.TopicConfig{Partitions: 3})
		require.NoError(h, node.Attach(h.Ctx, "orders", "copy", stele.AttachConfig{}))
		h.dryRun("DELETE /topics/orders", "permanently deletes the topic orders\n", "records deleted: 33\n", "old keep-age: 168h0m0s\n",
			"the group totals, with 0 members, which has not consumed 30 of the records\n", "its child copy", "the scheduler reminders, with records that wait for it: 1\n")
		h.dryRun("DELETE /topics/copy", "its parent orders")
		h.dryRun("DELETE /topics/emails", "its queue archiver, with 0 unfinished jobs\n", "its queue sender, with 5 unfinished jobs\n")
		h.dryRun("DELETE /topics/failed", "archiver of emails, which loses its dead-letter topic and the letters that wait there: 9\n", "sender of emails")
		h.dryRun("DELETE /topics/_stele.kv.config", "holds the kv store config")
		h.dryRun("DELETE /topics/orders/records?partition=0&before=3", "records deleted: 3\n", "which has not consumed 2 of the records\n")
		h.dryRun("DELETE /topics/emails/queues/sender", "the workers that hold 1 job\n", "does not keep the delays of 1 job")
		h.dryRun("POST /leases/locks/break?force=true&name="+url.QueryEscape(markup), "works beside the next", "old holder: holder\n")

		h.Create("rejected", stele.TopicConfig{})
		consumer, err := node.NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "picky", Name: "web-1", Topics: []string{"emails"}, DeadLetter: "rejected", MaxAttempts: 1})
		require.NoError(h, err)
		run, stop := context.WithCancel(h.Ctx)
		done := make(chan error)
		go func() {
			done <- consumer.Run(run, func(context.Context, stele.ConsumerRecord) error { return errors.New("no") })
		}()
		h.Until("a dead letter", func() bool { return h.dryRun("DELETE /topics/rejected").Counts[0].N > 0 })
		h.dryRun("DELETE /topics/rejected", "the group picky, whose dead letters it holds\n")
		h.dryRun("POST /groups/picky/reset?topic=emails&to=start", "the running consumer web-1\n", "refused while the group has members")
		stop()
		<-done
		require.NoError(h, consumer.Close(h.Ctx))
	})
}

func TestEffectOfRetention(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Retention: stele.Retention{Age: time.Hour}})
		require.NoError(h, h.Node(0).ResetGroup(h.Ctx, "g", "t", stele.FromStart()))
		h.do("POST /topics/t/records a\nb\nc\n", bearer)
		time.Sleep(time.Minute)
		h.do("POST /topics/t/records d\n", bearer)
		require.True(h, h.dryRun("PATCH /topics/t/settings?keep-age=2h", "old keep-age: 1h0m0s\n").Harmless)
		h.dryRun("PATCH /topics/t/settings?keep-bytes=1", "whole segments", "records deleted: 0\n")
		require.False(h, h.dryRun("PATCH /topics/t/settings?compact=true", "-compact=false").Harmless)
		e := h.dryRun("PATCH /topics/t/settings?keep-age=30s", "records deleted: 3\n", "which has not consumed 3 of", "undo: stele configure -topic t -keep-age 1h0m0s"+here+"\n")
		require.False(h, e.Harmless)
		require.Equal(h, &e, get[api.WithEffect](h, `PUT /topics/t/retention {"keep_age":"30s"}`).Effect)
		status, _ := h.do("PATCH /dry-run/topics/t/settings?keep-age=1ms", bearer)
		require.Equal(h, 400, status)
	})
}

// The count is what the change then removes, whatever the segments and the holds are.
func TestEffectCountsTheRecordsThatGo(t *testing.T) {
	for _, c := range []struct {
		name, change string
		compact      bool
		records      int
		held         bool // by a queue that has finished ten of the records
		some         bool // of the records go
	}{
		{name: "one segment", change: "keep-bytes=100KB", records: 30},
		{name: "several segments", change: "keep-bytes=100KB", records: 300, some: true},
		{name: "several segments with a queue", change: "keep-bytes=100KB", records: 300, held: true, some: true},
		{name: "a compacted topic", change: "keep-bytes=100KB", compact: true, records: 500, some: true},
		{name: "an age with a queue", change: "keep-age=1s", records: 30, held: true, some: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				h := newHost(t, 1, func(cfg *stele.Config) { cfg.SegmentBytes = 0 })
				h.Create("t", stele.TopicConfig{Compact: c.compact})
				for i := range c.records {
					h.Write("t", 0, stele.Record{Key: fmt.Append(nil, i), Value: make([]byte, 20<<10)})
				}
				if c.held {
					q, err := h.Node(0).CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{})
					require.NoError(h, err)
					for range 10 {
						jobs, err := q.Receive(h.Ctx, 1)
						require.NoError(h, err)
						require.NoError(h, q.Ack(h.Ctx, jobs...))
					}
				}
				time.Sleep(10 * time.Second)

				preview := h.dryRun("PATCH /topics/t/settings?" + c.change)
				done := get[api.WithEffect](h, "PATCH /topics/t/settings?drop-jobs=true&"+c.change).Effect
				require.Equal(h, preview.Counts, done.Counts)
				time.Sleep(30 * time.Second)

				deleted := h.Replica("t").Start
				require.EqualValues(h, deleted, done.Counts[0].N)
				require.False(h, done.Counts[0].AtLeast)
				require.Equal(h, c.some, deleted > 0)
			})
		})
	}
}

func TestAuditLogHasOldValuesButNoKeys(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		e := get[api.WithEffect](h, "POST /groups/totals/seek?topic=orders&to=end").Effect
		require.Equal(h, []string{"group seek -group totals -topic orders -to 0=1,1=1,2=1" + here}, e.Undo)
		require.Equal(h, *e, h.logged("request started"), "a crash during the operation must not lose them")
		require.Equal(h, *e, h.logged("request ended"))

		h.audit.TakeAll()
		name := url.QueryEscape(markup)
		for _, request := range []string{"DELETE /kv/config/entries?prefix=" + name, "POST /leases/locks/break?name=" + name, "DELETE /schedules/reminders/entry?id=" + name} {
			require.NotEmpty(h, get[api.WithEffect](h, request).Effect.Old, request)
			require.NotEmpty(h, h.logged("request ended").Summary)
		}
		for _, entry := range h.audit.All() {
			require.NotRegexp(h, "alert|holder holder", fmt.Sprint(entry.ContextMap()))
		}

		status, body := h.do("DELETE /topics/failed", bearer)
		require.Equal(h, "204 ", fmt.Sprint(status, " ", body), "as before, unless the client prefers the effect")
	})
}

func TestEffectShowsOnlyWhatTheUserMaySee(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, func(_ context.Context, a auth.Access) bool {
			return a.Operation != auth.Read && a.Operation != auth.Describe
		})
		h.Create("t", stele.TopicConfig{})
		require.NoError(t, h.Node(0).ResetGroup(h.Ctx, "SECRET", "t", stele.FromStart()))
		store, err := kv.Open(h.Ctx, h.Node(0), "s", kv.Config{})
		require.NoError(t, err)
		h.OK(store.Put(h.Ctx, "k", []byte("SECRET")))
		for request, want := range map[string]string{"DELETE /topics/t": "1 object, whose names need access", "DELETE /kv/s/entries?prefix=k": "need read access"} {
			require.NotContains(t, fmt.Sprint(h.dryRun(request, want)), "SECRET")
			_, body := h.do(request, bearer, "Prefer: "+api.PreferEffect)
			require.Contains(t, body, want)
			require.NotContains(t, body, "SECRET")
		}
	})
}

func TestConsoleShowsTheEffectBeforeItActs(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		submit := func(form string) string {
			_, page := h.do("POST /console/do op=seekGroup&group=totals&topic=orders&confirm=totals&"+form, "Cookie: user=change",
				"Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
			return html.UnescapeString(page)
		}
		lag := func() int64 { return get[api.Group](h, "GET /groups/totals").Lag }
		e := h.dryRun("POST /groups/totals/seek?topic=orders&to=end")
		e.Undo[0] = strings.Replace(e.Undo[0], "https://", "", 1) // the origin of the form says so
		page := submit("to=end&shown=")
		require.Contains(h, page, e.Text("stele"))
		shown := "&shown=" + url.QueryEscape(regexp.MustCompile(`name="shown" value="([^"]+)"`).FindStringSubmatch(page)[1])
		require.Contains(h, submit("to=start"+shown), "records consumed again: 3", "the values have changed since")
		require.EqualValues(h, 30, lag())
		require.Contains(h, submit("to=end"+shown), e.Text("stele"))
		require.Zero(h, lag())

		_, page = h.do("GET /console/do?op=decommission&member="+h.Node(0).Name(), "Cookie: user=change")
		require.Contains(h, page, "in the way: ")
	})
}

func TestEffectWithADeadPartition(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		h.Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1, Retention: stele.Retention{Age: time.Hour}})
		for p := range 3 {
			h.do(fmt.Sprintf("POST /topics/t/records?partition=%d a\nb\n", p), bearer)
		}
		h.dryRun("POST /members/"+h.Node(2).Name()+"/decommission?force=true", "replicas moved: 1\n", "-cancel"+here+"\n")
		h.Kill(2)
		h.Until("a metadata leader", func() bool { status, _ := h.do("GET /topics?timeout=1s", bearer); return status == 200 })
		began := time.Now()
		e := get[api.WithEffect](h, "PATCH /topics/t/settings?keep-age=30m").Effect
		require.Less(t, time.Since(began), 4*time.Second)
		require.Contains(t, e.Text("stele"), "not known: the number of records")
		require.Equal(t, []string{"configure -topic t -keep-age 1h0m0s" + here}, e.Undo)

		status, body := h.do("DELETE /topics/t", bearer)
		var failure struct {
			api.AnswerError
			api.WithEffect
		}
		require.NoError(t, json.Unmarshal([]byte(body), &failure), status)
		require.Equal(t, "unknown", failure.Outcome)
		require.Contains(t, failure.Effect.Text("stele"), "records deleted: 4 or more\n", "what may be half done is described")
	})
}

func TestADeletionNamesThePointThatUndoesIt(t *testing.T) {
	for name, before := range map[string]func(*host){
		"at once": func(*host) {},
		"after a grace period began": func(h *host) {
			h.do("DELETE /topics/t?grace=1h", bearer)
			time.Sleep(time.Minute)
		},
		"while points go on": func(h *host) { // a dead partition keeps the deletion from ending
			require.NoError(h, archive.Sync(h.Ctx, h.Node(0)))
			topic, err := h.Node(0).DescribeTopic(h.Ctx, "t")
			require.NoError(h, err)
			for _, p := range topic.Partitions {
				if p.Replicas[0].Node == h.Node(2).Status().Node {
					h.Kill(2)
					return
				}
			}
			h.Fatal("the node has no partition")
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "at once" {
				longtest.SkipSlow(t)
			}
			virtual.Test(t, func(t *testing.T) {
				h := newHost(t, 3)
				h.Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
				store := archive.Dir(t.TempDir())
				archiver, err := archive.Start(h.Ctx, h.Node(0), store, archive.Config{})
				require.NoError(h, err)
				defer archiver.Close()
				require.NoError(h, archive.Sync(h.Ctx, h.Node(0)))
				h.do("POST /topics/t/records the last record\n", bearer)
				h.dryRun("DELETE /topics/t", "only the archive can bring it back")
				h.dryRun("POST /archive/disable", "stops holding records", "old last point: ")
				before(h)
				_, body := h.do("DELETE /topics/t?timeout=2m", bearer, "Prefer: "+api.PreferEffect)
				undo := h.logged("request ended").Undo[0]
				require.Contains(h, body, undo)
				var q archive.Query
				require.NoError(h, q.UnmarshalText([]byte(regexp.MustCompile(`-point (\S+) -topics t` + here + `$`).FindStringSubmatch(undo)[1])))
				p, err := archive.Find(h.Ctx, store, q)
				require.NoError(h, err)
				var values []string
				for r, err := range archive.Records(h.Ctx, store, p, "t") {
					require.NoError(h, err)
					values = append(values, string(r.Value))
				}
				require.Equal(h, []string{"the last record"}, values)
			})
		})
	}
}

func TestDeletionSaysWhatTheArchiveLacks(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 1)
		h.Create("t", stele.TopicConfig{Partitions: 1, Replicas: 1})
		dir := t.TempDir() + "/archive"
		archiver, err := archive.Start(h.Ctx, h.Node(0), archive.Dir(dir), archive.Config{})
		require.NoError(h, err)
		defer archiver.Close()
		require.NoError(h, archive.Sync(h.Ctx, h.Node(0)))
		e := h.dryRun("DELETE /topics/t", "only the archive")
		require.NotContains(h, e.Text("stele"), "may be lost for good")
		require.NoError(h, os.Rename(dir, dir+".unmounted"))
		h.do("POST /topics/t/records not archived\n", bearer)
		time.Sleep(time.Minute)
		h.dryRun("DELETE /topics/t", "may be lost for good")
	})
}

func TestEffectsOnAClient(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		handler, err := admin.New(h.Connect(), admin.Config{Token: token})
		require.NoError(h, err)
		defer handler.Close(h.Ctx)
		client := &host{Fixture: h.Fixture, mux: http.NewServeMux()}
		client.mux.Handle("/ops/stele/", http.StripPrefix("/ops/stele", handler))
		for _, request := range []string{
			"POST /groups/totals/seek?topic=orders&to=0=2", "PATCH /topics/orders/settings?keep-age=1h", "POST /topics/emails/queues/sender/replay?from=0=1",
			"DELETE /topics/failed", "DELETE /topics/orders",
		} {
			want := h.dryRun(request)
			_, body := client.do(request, bearer, "Prefer: "+api.PreferEffect)
			var got api.WithEffect
			require.NoError(h, json.Unmarshal([]byte(body), &got))
			require.Equal(h, &want, got.Effect, body)
		}
	})
}

func TestAnUndoNamesTheAddressOfItsRequest(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		ctx := context.WithValue(h.Ctx, http.LocalAddrContextKey, &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 81})

		for _, c := range []struct{ url, proto, shown, logged string }{
			{"http://localhost:82", "", "localhost:82", "localhost:82"},
			{"http://localhost", "http", "localhost", "localhost"},
			{"http://localhost:82", "https", "https://localhost:82", "https://localhost:82"},
			{"https://user:secret@localhost:82", "", "https://localhost:82", "https://localhost:82"},
			{"http://127.0.0.2:82", "", "127.0.0.2:82", "127.0.0.1:81"},
		} {
			r := httptest.NewRequestWithContext(ctx, "DELETE", c.url+"/ops/stele/topics/t?grace=1h", nil)
			r.Header.Set("Authorization", "Bearer "+token)
			r.Header.Set("Prefer", api.PreferEffect)
			r.Header.Set("X-Forwarded-Proto", c.proto)
			w := httptest.NewRecorder()
			h.mux.ServeHTTP(w, r)

			require.Contains(h, w.Body.String(), `"undelete -topic t -http `+c.shown+`/ops/stele"`)
			require.Equal(h, []string{"undelete -topic t -http " + c.logged + "/ops/stele"}, h.logged("request ended").Undo)
			h.OK(h.Node(0).UndeleteTopic(h.Ctx, "t"))
		}
	})
}
