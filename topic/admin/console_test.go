package admin_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

const markup = `<script>alert(1)</script><img src=x onerror=alert(2)>"'`

// populate gives a cluster some of everything, with records that try to break a page.
func (h *host) populate() {
	node, ctx := h.Node(0), h.Ctx
	h.Create("orders", stele.TopicConfig{Partitions: 3, Retention: stele.Retention{Age: 7 * 24 * time.Hour}})
	h.Create("emails", stele.TopicConfig{})
	h.Create("failed", stele.TopicConfig{})
	p, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(h, err)
	hostile := []stele.Record{
		{Key: []byte(markup), Value: []byte(markup), Headers: []stele.Header{{Key: markup, Value: []byte(markup)}}},
		{Key: []byte("huge"), Value: bytes.Repeat([]byte("é"), 300_000)},
		{Key: []byte("\xff\x00"), Value: []byte("\x1b[2J\u202e\xff\x00")},
	}
	h.OK(p.ProduceTo(ctx, "orders", 0, hostile...))
	for i := range 30 {
		order := stele.Record{Key: fmt.Append(nil, "order-", i), Value: fmt.Appendf(nil, `{"id":%d,"email":"u%[1]d@example.com","cents":%d}`, i, 999+i)}
		h.OK(p.Produce(ctx, "orders", order))
		hostile = append(hostile, order)
	}
	h.OK(p.Produce(ctx, "emails", hostile[:9]...))
	require.NoError(h, p.Close(ctx))

	q, err := node.CreateQueue(ctx, "emails", "sender", stele.QueueConfig{DeadLetter: "failed", Visibility: time.Hour})
	require.NoError(h, err)
	m, err := q.Receive(ctx, 6)
	require.NoError(h, err)
	require.NoError(h, errors.Join(q.Reject(ctx, m[:4]...), q.Nack(ctx, time.Hour, m[4])))
	failing, err := node.CreateQueue(ctx, "emails", "archiver", stele.QueueConfig{DeadLetter: "failed", MaxAttempts: 1})
	require.NoError(h, err)
	run, stop := context.WithCancel(ctx)
	var worker sync.WaitGroup
	worker.Go(func() {
		_ = failing.Run(run, func(context.Context, stele.QueueMessage) error { return errors.New("550 " + markup) })
	})
	h.Until("dead letters", func() bool {
		a, _ := q.Status(ctx)
		b, _ := failing.Status(ctx)
		return a.DeadLettered == 4 && b.DeadLettered == 9
	})
	stop()
	worker.Wait()

	require.NoError(h, node.ResetGroup(ctx, "totals", "orders", stele.FromOffset(1)))
	store, err := kv.Open(ctx, node, "config", kv.Config{})
	require.NoError(h, err)
	h.OK(store.Put(ctx, markup, []byte(markup)))
	leases, err := lease.Open(ctx, node, "locks", lease.Config{})
	require.NoError(h, err)
	h.OK(leases.Acquire(ctx, markup, lease.Options{Value: []byte("holder"), TTL: time.Hour}))
	scheduler, err := schedule.Open(ctx, node, "reminders", schedule.Config{})
	require.NoError(h, err)
	require.NoError(h, scheduler.Add(ctx, schedule.Item{ID: markup, Topic: "orders", After: time.Hour, Record: hostile[0]}))
}

// Every page that links lead to stays below the prefix, is small, and shows records as text.
func TestConsoleLinks(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		for _, user := range []string{"change", "describe"} {
			seen, all := map[string]bool{}, ""
			var visit func(at *url.URL)
			visit = func(at *url.URL) {
				path, below := strings.CutPrefix(at.RequestURI(), "/ops/stele")
				require.True(h, below, at)
				kind := regexp.MustCompile(`(from|offset|cursor)=(\d\d|[2-9]|\d%)[^&]*|partition=[1-9]`).ReplaceAllString(path, "") // a few of each suffice
				if seen[kind] || path == "/ui" {
					return
				}
				seen[kind] = true
				w := h.serve("GET "+path, "Cookie: user="+user)
				if w.Code == http.StatusSeeOther {
					visit(at.ResolveReference(&url.URL{Path: w.Header().Get("Location")}))
					return
				}
				page := w.Body.String()
				require.Equal(h, 200, w.Code, "%s: %s", path, page)
				require.Contains(h, w.Header().Get("Content-Security-Policy"), "frame-ancestors 'none'")
				require.True(h, utf8.ValidString(page) && len(page) < 100<<10, path)
				require.False(h, strings.Contains(page, "<script") || strings.Contains(page, "<img") || strings.ContainsAny(page, "\x1b\x00\u202e"), path)
				require.False(h, user == "change" && strings.Contains(page, `role="alert"`), "%s: %s", path, page[strings.Index(page, "<main>"):])
				all += html.UnescapeString(page[strings.Index(page, "<main>"):])
				for _, m := range regexp.MustCompile(`<a [^>]*href="([^"]*)"`).FindAllStringSubmatch(page, -1) {
					next, err := at.Parse(html.UnescapeString(m[1]))
					require.NoError(h, err)
					visit(next)
				}
			}
			visit(&url.URL{Path: "/ops/stele/"})
			for _, text := range []string{"550 " + markup, "u1@example.com", "… (600000 bytes)", `"\x1b[2J\u202e\xff\x00"`, "<pre>holder", "to orders", "Redrive all", "Decommission"} {
				require.Equal(h, user == "change", strings.Contains(all, text), "%s: %s", user, text)
			}
		}
	})
}

func TestConsoleAsksForTheName(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		submit := func(user, form string) (int, string) {
			return h.do("POST /console/do "+form, "Cookie: user="+user, "Origin: http://localhost", "Content-Type: application/x-www-form-urlencoded")
		}
		h.audit.TakeAll()
		for _, form := range []string{
			"op=deleteTopic&topic=orders", "op=configureTopic&topic=orders&keep-age=1s", "op=resetGroup&group=totals&topic=orders&to=end", "op=deleteGroup&group=totals",
			"op=redrive&topic=emails&queue=sender", "op=replayQueue&topic=emails&queue=sender", "op=decommission&member=" + h.Node(0).Name(),
			"op=deleteKeys&store=config&prefix=a", "op=breakLease&store=locks&name=a",
		} {
			for _, typed := range []string{"", "&confirm=", "&confirm=yes"} {
				status, page := submit("change", form+typed)
				require.Equal(h, 400, status, form)
				require.Contains(h, page, "The name does not match")
			}
		}
		require.Zero(h, h.audit.Len(), "nothing was attempted")
		status, _ := submit("read", "op=deleteTopic&topic=orders&confirm=orders")
		require.Equal(h, 403, status)
		status, _ = submit("change", "op=deleteQueue&topic=emails&queue=sender&confirm=sender")
		require.Equal(h, 404, status, "it has no form")
		status, page := submit("change", "op=redrive&topic=emails&queue=sender&offset=&confirm=sender")
		require.Equal(h, 200, status)
		require.Contains(h, page, "redrove 4 dead letters")
		_, page = submit("change", "op=deleteKeys&store=config&confirm=config&prefix="+url.QueryEscape(markup[:1]))
		require.Contains(h, page, "keys deleted: 1")
		_, page = h.do("GET /console/store?kind=lease&store=locks", "Cookie: user=change")
		form := html.UnescapeString(regexp.MustCompile(`"do\?([^"]*breakLease[^"]*)"`).FindStringSubmatch(page)[1])
		_, page = submit("change", form+"&force=&confirm=locks")
		require.Contains(h, page, "broke the lease")
		require.Equal(h, 2, h.audit.FilterField(zap.String("operation", "redrive")).FilterField(zap.String("user", "change")).Len())
	})
}

// brokenWriter fails after its first write.
type brokenWriter struct{ *httptest.ResponseRecorder }

func (w brokenWriter) Write(p []byte) (int, error) {
	_, _ = w.ResponseRecorder.Write(p)
	return 0, io.ErrClosedPipe
}

func TestIncompleteDownloadIsAborted(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		r := httptest.NewRequest("POST", "http://localhost/ops/stele/console/do", strings.NewReader("op=backup"))
		r.Header = http.Header{"Authorization": {"Bearer " + token}, "Content-Type": {"application/x-www-form-urlencoded"}}
		require.PanicsWithValue(h, http.ErrAbortHandler, func() { h.mux.ServeHTTP(brokenWriter{httptest.NewRecorder()}, r) })
	})
}
