package admin_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/server"
	"github.com/stelelog/stele/topic/kv"
)

var rewrite = flag.Bool("rewrite", false, "write docs/openapi.json anew")

func TestMain(m *testing.M) { testmain.Run(m) }

const token = "0123456789abcdef-token"

// A host serves the handler of its first node below /ops/stele. Besides the token, it accepts a
// cookie that names a level of access.
type host struct {
	*feature.Fixture
	mux   *http.ServeMux
	audit *observer.ObservedLogs
}

func newHost(t *testing.T, nodes int, configure ...func(*stele.Config)) *host {
	core, audit := observer.New(zap.InfoLevel)
	h := &host{feature.Start(t, nodes, configure...), http.NewServeMux(), audit}
	handler, err := admin.New(h.Node(0), admin.Config{Token: token, Logger: zap.New(core), Authenticate: func(r *http.Request) (admin.User, error) {
		c, err := r.Cookie("user")
		if err != nil {
			return admin.User{}, err
		}
		return admin.User{Name: c.Value, Access: map[string]admin.Access{"read": admin.Read, "change": admin.Change}[c.Value]}, nil
	}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, handler.Close(context.Background())) })
	h.mux.Handle("/ops/stele/", http.StripPrefix("/ops/stele", handler))
	return h
}

func withHost(t *testing.T, test func(*host)) {
	virtual.Test(t, func(t *testing.T) { test(newHost(t, 1)) })
}

const bearer = "Authorization: Bearer " + token

// do serves "METHOD PATH [BODY]" with the given header lines.
func (h *host) do(request string, headers ...string) (int, string) {
	w := h.serve(request, headers...)
	return w.Code, w.Body.String()
}

func (h *host) serve(request string, headers ...string) *httptest.ResponseRecorder {
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(h.Ctx, method, "http://localhost/ops/stele"+path, strings.NewReader(body))
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		r.Header.Set(name, value)
	}
	h.mux.ServeHTTP(w, r)
	return w
}

// get decodes the response to a request that must succeed.
func get[T any](h *host, request string) (v T) {
	h.Helper()
	status, body := h.do(request, bearer)
	require.Less(h, status, 300, "%s: %s", request, body)
	require.NoError(h, json.Unmarshal([]byte(body), &v), body)
	return v
}

func TestNewNeedsAuthenticationOrInsecure(t *testing.T) {
	withHost(t, func(h *host) {
		for field, configs := range map[string][]admin.Config{
			"admin.Config.Token":    {{}, {Token: "short-secret"}, {Token: token + "\n"}},
			"admin.Config.Insecure": {{Token: token, Insecure: true}},
		} {
			for _, cfg := range configs {
				_, err := admin.New(h.Node(0), cfg)
				invalid, _ := errors.AsType[*stele.ConfigError](err)
				require.NotNil(h, invalid, cfg)
				require.Equal(h, field, invalid.Field)
				require.NotRegexp(h, "secret|abcdef", err.Error())
			}
		}
		_, err := admin.New(nil, admin.Config{Insecure: true})
		require.Error(h, err)
	})
}

func TestTheTokenForMetricsAllowsNothingElse(t *testing.T) {
	withHost(t, func(h *host) {
		issued := get[struct{ Token string }](h, "POST /metrics/token").Token
		scraper := "Authorization: Bearer " + issued
		require.Equal(h, "73001394d35e1ccab3732b9c26e7181d411cb0b729db5b8781a4343da6df1fbf", issued, "scrapers keep it across upgrades")

		for _, o := range server.Operations() {
			request := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(o.Route, "x")
			status, _ := h.do(request, scraper)
			require.Equal(h, !slices.Contains([]string{"metrics", "ready", "inSync"}, o.Name), status == 401, request)
		}

		status, body := h.do("GET /metrics")
		require.Equal(h, 401, status)
		require.Contains(h, body, "stele metrics-token")
	})
}

func TestEveryOperationChecksAccess(t *testing.T) {
	// Only these show names, numbers and settings, and nothing of a record.
	const describes = "listTopics describeTopic topicSettings listPartitions offsets listGroups listGroupLags describeGroup listAllQueues listQueues describeQueue " +
		"listStores listAttachments listMirrors listMirrorSources describeArchive listMembers planStop planDecommission listQuarantine nodeStatus listProblems ready inSync metrics statusPage openAPI"
	withHost(t, func(h *host) {
		for _, o := range server.Operations() {
			needs := 2
			if slices.Contains(strings.Fields(describes), o.Name) {
				needs = 0
			} else if o.Method() == "GET" || o.Name == "backup" {
				needs = 1
			}
			request := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(o.Route, "x")
			for _, wrong := range []string{"Accept: */*", "Authorization: Bearer wrong", "Authorization: Bearer "} {
				status, _ := h.do(request, wrong)
				require.Equal(h, o.Name != "ready" && o.Name != "inSync", status == 401, request)
			}
			for level, user := range []string{"describe", "read", "change"} {
				h.audit.TakeAll()
				status, body := h.do(request, "Cookie: user="+user, "Origin: http://localhost")
				require.Equal(h, level < needs, status == 403, "%s as %s: %s", request, user, body)
				require.Equal(h, level < needs, h.audit.FilterMessage("request denied").FilterField(zap.String("user", user)).Len() == 1, request)
			}
		}
	})
}

func TestCrossSiteRequestsChangeNothing(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		const form, cookie = "Content-Type: application/x-www-form-urlencoded", "Cookie: user=change"
		password := "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte("any:"+token))
		for _, request := range []string{"DELETE /topics/t", "POST /console/do op=deleteTopic&topic=t&confirm=t"} {
			for _, headers := range [][]string{
				{cookie}, {password}, {cookie, "Origin: https://other.example"}, {cookie, "Origin: null"}, {password, "Origin: http://localhost:81"},
				{password, "Sec-Fetch-Site: same-site"}, {bearer, "Sec-Fetch-Site: cross-site"},
			} {
				status, body := h.do(request, append(headers, form)...)
				require.Contains(h, []int{401, 403}, status, "%s %q: %s", request, headers, body)
			}
		}
		h.do("GET /console/do?op=deleteTopic&topic=t&confirm=t", password)
		get[api.TopicAnswer](h, "GET /topics/t")
		status, _ := h.do("POST /console/do op=deleteTopic&topic=t&confirm=t", password, form, "Origin: http://localhost")
		require.Equal(h, 200, status)
		require.Empty(h, get[[]api.TopicAnswer](h, "GET /topics"))
	})
}

func TestAuditLog(t *testing.T) {
	withHost(t, func(h *host) {
		for _, request := range []string{
			`POST /topics/t {"partitions":1}`, "GET /topics", `POST /topics/t/put {"key":"SECRET","value":"SECRET"}`, "GET /topics/t/browse?key=SECRET",
			"POST /topics/none/records SECRET", `POST /transactions {"records":[{"topic":"t","value":"SECRET"}]}`, "DELETE /topics/none?grace=1h",
		} {
			h.do(request, bearer)
		}
		h.do("DELETE /topics/t", "Authorization: Bearer SECRET")
		var log []string
		for i, e := range h.audit.All() {
			f := e.ContextMap()
			require.NotContains(h, fmt.Sprint(f), "SECRET")
			require.Equal(h, "192.0.2.1:1234", f["from"])
			if e.Message == "request ended" {
				require.Equal(h, "request started", h.audit.All()[i-1].Message)
				log = append(log, fmt.Sprintf("%v %v %.30v: %v %v", f["user"], f["operation"], f["target"], f["outcome"], f["code"]))
			} else if e.Message == "request denied" {
				log = append(log, fmt.Sprint("denied ", f["request"]))
			}
		}
		require.Equal(h, []string{
			`token createTopic topic=t {"partitions":1,"repli: ok <nil>`,
			"token put topic=t: ok <nil>",
			"token browse topic=t key=(hidden): ok <nil>",
			"token produce topic=none: refused topic_not_found",
			"token transact topics=t: ok <nil>",
			"token deleteTopic topic=none grace=1h: refused topic_not_found",
			"denied DELETE /topics/t",
		}, log)
	})
}

func TestErrorCodes(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		h.OK(kv.Open(h.Ctx, h.Node(0), "s", kv.Config{}))
		for request, want := range map[string]string{
			"GET /topics/none":                              "404 topic_not_found",
			"GET /kv/none/entries":                          "404 topic_not_found",
			"GET /kv/s/entry?key=k":                         "404 entry_not_found",
			"GET /topics/t/queues/none/jobs":                "404 queue_not_found",
			"GET /groups/none":                              "404 group_not_found",
			"POST /members/none/promote":                    "404 member_not_found",
			"POST /topics/t":                                "409 topic_exists",
			`POST /topics/t/put {"key":"k","if_next":9}`:    "409 offset_conflict",
			"GET /topics/t/records?from=9":                  "400 offset_out_of_range",
			"GET /topics/t/browse?partition=9":              "400 partition_not_found",
			"GET /topics/t/browse?cursor=x":                 "400 invalid_request",
			"GET /topics/t/browse?n=1001":                   "400 invalid_request",
			"DELETE /topics/t?topic=other":                  "400 invalid_request",
			"PATCH /topics/t/settings?keep-age=1ms":         "400 invalid_request",
			"PATCH /topics/t/settings?max-batch-bytes=4GiB": "400 invalid_request",
			"POST /restore not-an-archive":                  "400 archive_invalid",
		} {
			status, body := h.do(request, bearer)
			var e api.AnswerError
			require.NoError(h, json.Unmarshal([]byte(body), &e), body)
			require.Equal(h, want, fmt.Sprint(status, " ", e.Code), "%s: %s", request, body)
		}
		require.Len(h, get[[]api.Store](h, "GET /stores"), 1, "reading created no store")
	})
}

func TestOpenAPIIsCurrent(t *testing.T) {
	const file = "../../docs/openapi.json"
	if *rewrite {
		require.NoError(t, os.WriteFile(file, server.OpenAPI(), 0o644))
	}
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	require.True(t, bytes.Equal(bytes.ReplaceAll(text, []byte("\r"), nil), server.OpenAPI()), "run: go test ./topic/admin -run OpenAPI -rewrite")
}

// Following the cursors yields each item once, whatever the size of the pages.
func TestPaging(t *testing.T) {
	withHost(t, func(h *host) {
		node := h.Node(0)
		h.Create("t", stele.TopicConfig{Partitions: 3})
		h.Create("dead", stele.TopicConfig{})
		q, err := node.CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{DeadLetter: "dead"})
		require.NoError(h, err)
		h.do("POST /topics/t/records?partition=0&key-separator=: k:a\nb\nk:c\n", bearer)
		messages, err := q.Receive(h.Ctx, 3)
		require.NoError(h, err)
		require.NoError(h, q.Reject(h.Ctx, messages...))
		time.Sleep(time.Minute)
		later := time.Now().UTC().Format(time.RFC3339)
		h.do("POST /topics/t/records?partition=2&key-separator=: d\nk:e\n", bearer)
		store, err := kv.Open(h.Ctx, node, "s", kv.Config{})
		require.NoError(h, err)
		for key, value := range map[string]string{"a": "1", "p/\xff": "3", "p/b": "2", "p/\xff\xff": "4"} {
			h.OK(store.Put(h.Ctx, key, []byte(value)))
		}
		for path, want := range map[string]string{
			"/topics/t/browse?": "abcde", "/topics/t/browse?key=k": "ace", "/topics/t/browse?partition=0&from=1": "bc",
			"/topics/t/browse?from=2": "c", "/topics/t/browse?from=99": "", "/topics/t/browse?from=" + later: "de",
			"/topics/t/browse?newest=true": "edcba", "/topics/t/browse?newest=true&key=k": "eca", "/topics/t/browse?newest=true&partition=0&from=1": "cb",
			"/topics/t/browse?newest=true&from=" + later: "ed", "/topics/t/browse?from=-1": "ce", "/topics/t/browse?from=-9": "abcde", "/topics/t/browse?from=30s+ago": "de",
			"/topics/t/queues/q/jobs?": "de", "/topics/t/queues/q/dead-letters?": "abc", "/kv/s/entries?prefix=p/": "234",
		} {
			for n := 1; n <= 4; n++ {
				got := ""
				for cursor, more := "", true; more; more = cursor != "" {
					page := get[api.Page[api.Content]](h, fmt.Sprintf("GET %s&n=%d&cursor=%s", path, n, cursor))
					require.LessOrEqual(h, len(page.Items), n)
					for _, c := range page.Items {
						got += *c.Value
					}
					cursor = page.Cursor
				}
				require.Equal(h, want, got, "%s n=%d", path, n)
			}
		}
	})
}
