package admin_test

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const mailer = "/topics/sends/queues/mailer"

// oddTenants have names that could be taken for markup, for each other, or for no name at all.
var oddTenants = []string{"", `""`, `"acme"`, " acme", "a\nb", "\xff\x00\x1b[2J\u202e", markup, "café & co", strings.Repeat("é", 100)}

// populateTenants creates the queue mailer. The tenant acme has its first three jobs, with one key, and each of oddTenants has one.
func (h *host) populateTenants(cfg stele.QueueConfig) *stele.Queue {
	h.Create("sends", stele.TopicConfig{Partitions: 1})
	cfg.TenantHeader = "tenant"
	q, err := h.Node(0).CreateQueue(h.Ctx, "sends", "mailer", cfg)
	require.NoError(h, err)

	var jobs []stele.Record
	for _, name := range append([]string{"acme", "acme", "acme"}, oddTenants...) {
		jobs = append(jobs, stele.Record{Key: []byte("k"), Value: []byte("v"), Headers: []stele.Header{{Key: "tenant", Value: []byte(name)}}})
	}
	h.Write("sends", 0, jobs...)
	return q
}

func (h *host) config(q *stele.Queue) stele.QueueConfig {
	status, err := q.Status(h.Ctx)
	require.NoError(h, err)
	return status.Config
}

func TestEveryListedTenantSelectsOnlyItself(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{})
		list := func() []api.Tenant { return get[api.Tenants](h, "GET "+mailer+"/tenants").Tenants }
		all := list()
		require.Len(h, all, 1+len(oddTenants))

		for i := len(all) - 1; i > 0; i-- {
			choice := "?" + all[i].Param() + "=" + url.QueryEscape(all[i].Text())
			require.Len(h, get[api.Page[api.Job]](h, "GET "+mailer+"/jobs"+choice).Items, 1, choice)
			require.Empty(h, get[api.WithNote](h, "POST "+mailer+"/pause"+choice).Note, choice)
			for j, tenant := range list() {
				require.Equal(h, i == j, tenant.Paused, choice)
			}

			get[api.WithNote](h, "POST "+mailer+"/resume"+choice)
			require.Equal(h, 1, get[api.Canceled](h, "POST "+mailer+"/cancel"+choice).Jobs, choice)
			require.Equal(h, all[:i], list(), choice)
		}
		require.False(h, get[api.Queue](h, "GET "+mailer).Paused)
	})
}

func TestATenantsRawNameSelectsOnlyItself(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{})
		for _, name := range oddTenants[1:] {
			choice := "?tenant=" + url.QueryEscape(name)
			require.Len(h, get[api.Page[api.Job]](h, "GET "+mailer+"/jobs"+choice).Items, 1, choice)
			require.Equal(h, 1, get[api.Canceled](h, "POST "+mailer+"/cancel"+choice).Jobs, choice)
		}
		require.EqualValues(h, 4, get[api.Queue](h, "GET "+mailer).Depth, "those of acme, and the job without a tenant")
	})
}

func TestAnUnclearChoiceOfTenantChangesNothing(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{})
		h.OK(h.Node(0).CreateQueue(h.Ctx, "sends", "plain", stele.QueueConfig{}))
		before := get[api.Tenants](h, "GET "+mailer+"/tenants")

		requests := []string{
			"POST " + mailer + "/cancel", "POST " + mailer + "/cancel?offset=0", "POST " + mailer + "/cancel?tenant=acme&offset=0",
			"POST " + mailer + "/cancel?tenant=acme&partition=0&offset=0",
		}
		for _, route := range []string{"POST %s/pause", "POST %s/resume", "POST %s/cancel", "POST /dry-run%s/cancel", "GET %s/jobs"} {
			for _, query := range []string{"tenant=", "quoted-tenant=", "quoted-tenant=acme", "quoted-tenant='a'", "tenant=acme&quoted-tenant=%22%22"} {
				requests = append(requests, fmt.Sprintf(route, mailer)+"?"+query)
			}
			requests = append(requests, fmt.Sprintf(route, "/topics/sends/queues/plain")+"?quoted-tenant=%22%22")
		}
		for _, request := range requests {
			status, body := h.do(request, bearer)
			assert.Equal(h, http.StatusBadRequest, status, "%s: %s", request, body)
		}

		require.Equal(h, before, get[api.Tenants](h, "GET "+mailer+"/tenants"))
		for _, q := range get[[]api.QueueStatus](h, "GET /topics/sends/queues") {
			require.False(h, q.Paused, q.Name)
			require.Zero(h, q.Canceled, q.Name)
		}
	})
}

func TestACutListOfTenantsKeepsThePausedOnes(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{})
		require.Empty(h, get[api.Tenants](h, "GET "+mailer+"/tenants").Gaps())
		require.Contains(h, get[api.WithNote](h, "POST "+mailer+"/pause?tenant=idle").Note, "check its name")

		list := get[api.Tenants](h, "GET "+mailer+"/tenants?n=1")
		require.Equal(h, []api.Tenant{{Name: new("acme"), Depth: 3}, {Name: new("idle"), Paused: true}}, list.Tenants)
		require.Equal(h, len(oddTenants), list.Omitted)
		require.Contains(h, list.Gaps()[0], "lacks 9 tenants")
	})
	require.Contains(t, api.Tenants{Unread: 7}.Gaps()[0], "has not read 7 jobs")
}

func TestTenantsNamesNeedReadAccess(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{})
		get[api.WithNote](h, "POST "+mailer+"/pause?tenant=acme")
		get[api.Canceled](h, "POST "+mailer+"/cancel?quoted-tenant=%22+acme%22")
		time.Sleep(time.Minute)

		for _, path := range []string{mailer, mailer + "/tenants", "/queues", "/problems", "/status", "/metrics", "/ui", "/console/", "/console/queue?topic=sends&queue=mailer"} {
			_, body := h.do("GET "+path, "Cookie: user=describe")
			require.NotContains(h, body, "acme", path)
		}
		for _, entry := range h.audit.All() {
			require.NotContains(h, fmt.Sprint(entry.ContextMap()), "acme")
		}
	})
}

func TestExplainSaysWhatWouldHelp(t *testing.T) {
	withHost(t, func(h *host) {
		q := h.populateTenants(stele.QueueConfig{OrderByKey: true, Visibility: time.Hour})
		says := func(offset int, reason, text, advice string) api.Explanation {
			h.Helper()
			e := get[api.Explanation](h, fmt.Sprint("GET ", mailer, "/explain?offset=", offset))
			require.Equal(h, reason, e.Reason)
			require.Contains(h, e.Text, text)
			require.Contains(h, e.Advice, advice)
			return e
		}
		change := func(request string) { get[struct{}](h, strings.Replace(request, " ", " "+mailer, 1)) }
		const named = " -topic sends -name mailer"

		says(0, "worker", "Job 0/0 waits because no worker is free", "start more")
		says(99, "nothing", "is finished, or was never produced", "queue jobs")
		change("POST /pause")
		says(0, "pause", "the queue is paused", "`stele queue resume"+named+here+"`")
		change("POST /resume")
		change("POST /pause?tenant=acme")
		says(0, "tenant-pause", "its tenant is paused", "queue resume"+named+" -tenant")
		change("POST /resume?tenant=acme")

		// Each tenant's first job is leased. Job 12 has no key, and shares the tenant "" with job 3.
		jobs, err := q.Receive(h.Ctx, 100)
		require.NoError(h, err)
		require.Len(h, jobs, 1+len(oddTenants))
		h.Write("sends", 0, stele.Record{Value: []byte("v")})
		says(0, "result", "is leased by a worker", "-state leased")
		change("PATCH ?concurrency=10")
		says(12, "concurrency", "the queue has reached its limit of 10 leased jobs.", "queue configure"+named+" -concurrency N")
		change("PATCH ?concurrency=0&tenant-concurrency=1")
		says(12, "tenant-concurrency", "its tenant has reached its limit of 1 leased job.", " -tenant-concurrency N")

		first := jobs[slices.IndexFunc(jobs, func(m stele.QueueMessage) bool { return m.Offset == 0 })]
		require.NoError(h, q.Nack(h.Ctx, time.Hour, first))
		says(0, "retry", "waits for a retry", "queue retry"+named+" -partition 0 -offset 0")
		e := says(2, "key", "It is behind job 0/0, which waits for a retry.", "queue cancel"+named+" -partition 0 -offset 0")
		require.Equal(h, new(int64(0)), e.Behind)

		h.Write("sends", 0, stele.Record{Value: []byte("v")}, stele.Record{Value: []byte("v")})
		change("PATCH ?tenant-concurrency=0&tenant-rate=0.001")
		h.OK(q.Receive(h.Ctx, 100))
		says(14, "tenant-rate", "its tenant has reached its rate of 0.001 a second", " -tenant-rate N")
		change("PATCH ?tenant-rate=0&rate=0.001")
		time.Sleep(3 * time.Second) // a rate counts as binding for 2 s after it has allowed a job
		h.OK(q.Receive(h.Ctx, 100))
		says(14, "rate", "the queue has reached its rate of 0.001 a second", " -rate N")
	})
}

func TestExplainGuessesNoPartition(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Partitions: 2})
		h.Write("t", 1, stele.Record{Value: []byte("v")})
		get[struct{}](h, "POST /topics/t/queues/q")

		status, body := h.do("GET /topics/t/queues/q/explain?offset=0", bearer)
		require.Equal(h, http.StatusBadRequest, status, body)
		require.Equal(h, "worker", get[api.Explanation](h, "GET /topics/t/queues/q/explain?offset=0&partition=1").Reason)
	})
}

func TestConcurrentChangesOfSettingsAllStay(t *testing.T) {
	withHost(t, func(h *host) {
		q := h.populateTenants(stele.QueueConfig{})
		want := h.config(q)
		want.Rate = 0.5
		want.TenantRate = 2
		want.Concurrency = 9
		want.TenantConcurrency = 3
		want.OrderByKey = true

		var changes sync.WaitGroup
		for _, query := range []string{"rate=0.5", "tenant-rate=2", "concurrency=9", "tenant-concurrency=3", "order-by-key=true"} {
			changes.Go(func() {
				status, body := h.do("PATCH "+mailer+"?"+query, bearer)
				assert.Equal(h, http.StatusOK, status, body)
			})
		}
		changes.Wait()
		require.Equal(h, want, h.config(q))
	})
}

func TestConsoleChangesOneLimit(t *testing.T) {
	withHost(t, func(h *host) {
		q := h.populateTenants(stele.QueueConfig{OrderByKey: true, Rate: 0.000001, Concurrency: 5})
		want := h.config(q)
		want.Concurrency = 0
		want.TenantRate = 2.5

		form := fieldsOf(h.page("do?op=configureQueue&topic=sends&queue=mailer"))
		require.Equal(h, "5", form.Get("concurrency"))
		form.Set("concurrency", "0")
		form.Set("tenant-rate", "2.5")
		form.Set("confirm", "mailer")
		status, result := h.send(form)
		require.Equal(h, http.StatusSeeOther, status, result)
		require.Equal(h, want, h.config(q))
	})
}

func TestConsoleActsOnEachTenant(t *testing.T) {
	withHost(t, func(h *host) {
		h.populateTenants(stele.QueueConfig{OrderByKey: true})
		const path = "queue?topic=sends&queue=mailer"
		click := func(label string) {
			form := fieldsOf(h.page(h.linkOf(h.page(path), label)))
			form.Set("confirm", "mailer")
			status, result := h.send(form)
			require.Equal(h, http.StatusSeeOther, status, result)
		}

		page := h.page(path)
		require.True(h, utf8.ValidString(page))
		require.False(h, strings.Contains(page, "<script") || strings.Contains(page, "<img") || strings.ContainsAny(page, "\x1b\x00\u202e"), page)
		explain := regexp.MustCompile(`href="([^"]*)#why">Explain`).FindAllStringSubmatch(page, -1)
		require.Contains(h, h.page("queue"+html.UnescapeString(explain[1][1])), "It is behind job 0/0")

		for left := 1 + len(oddTenants); left > 0; left-- {
			page := h.page(path)
			require.Equal(h, left, strings.Count(page, "Cancel its jobs"))
			first := get[api.Tenants](h, "GET "+mailer+"/tenants").Tenants[0]
			jobs := h.page(strings.TrimSuffix(h.linkOf(page, "<code>"), "#jobs"))
			require.EqualValues(h, first.Depth, strings.Count(jobs, "<article>"), first.Text())

			click("Pause tenant")
			require.True(h, get[api.Tenants](h, "GET "+mailer+"/tenants").Tenants[0].Paused, first.Text())
			click("Resume tenant")
			click("Cancel its jobs")
		}
		require.Zero(h, get[api.Queue](h, "GET "+mailer).Depth)
	})
}
