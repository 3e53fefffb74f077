package admin_test

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin"
	"github.com/stelelog/stele/topic/admin/internal/server"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/schedule"
)

// authorizing returns a host whose node has an Authorize function.
func authorizing(t *testing.T, authorize func(context.Context, auth.Access) bool) *host {
	h := &host{Fixture: feature.Start(t, 1, func(cfg *stele.Config) { cfg.Authorize = authorize }), mux: http.NewServeMux()}
	handler, err := admin.New(h.Node(0), admin.Config{Token: token})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, handler.Close(context.Background())) })
	h.mux.Handle("/ops/stele/", http.StripPrefix("/ops/stele", handler))
	return h
}

// validRequest returns a request that gets as far as the check of its rights.
func validRequest(o *server.Op) string {
	request := o.Method() + " " + regexp.MustCompile(`\{\w+\}`).ReplaceAllString(o.Path(), "1") + "?timeout=1s"
	for _, p := range o.Params {
		if p.Required && !p.InPath && p.Name != "receipts" {
			request += "&" + p.Name + "=" + map[bool]string{false: "1", true: "1s"}[p.Type.Name() == "Duration"]
		} else if p.Name == "receipts" {
			receipt, _ := stele.QueueMessage{}.Receipt.MarshalText()
			request += "&receipts=" + string(receipt)
		}
	}
	if o.Name == "transact" || o.Name == "accept" {
		request += ` {"records":[{"topic":"t"}]}`
	}
	return request
}

func TestAViewerMayDoAllButChange(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		rules, err := auth.ParseRules("token * view")
		require.NoError(t, err)
		h := authorizing(t, rules.Authorize)
		for _, o := range server.Operations() {
			status, body := h.do(validRequest(o), bearer)
			changes := o.Access == server.Change && o.Name != "flushIngress" // which only waits
			assert.Equal(t, changes || o.Name == "backup", status == http.StatusForbidden, "%s: %.200s", o.Name, body)
		}
	})
}

func TestEveryOperationIsAuthorized(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, new(auth.Rules).Authorize)
		for _, o := range server.Operations() {
			request := validRequest(o)
			status, body := h.do(request, bearer)
			open := strings.Contains(" ready inSync metrics openAPI ", " "+o.Name+" ")
			assert.Equal(t, !open, status == http.StatusForbidden && strings.Contains(body, `access denied: user \"token\"`), "%s: %s", request, body)
		}
	})
}

func TestOperationsNeedWhatClientsNeed(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var asked []string
		h := authorizing(t, func(_ context.Context, a auth.Access) bool {
			asked = append(asked, strings.Join(strings.Fields(fmt.Sprintln(a.Operation, a.StoreKind, cmp.Or(a.Topic, a.Group, a.Store), a.Queue)), " "))
			return a.Via == auth.Admin
		})
		h.Create("a", stele.TopicConfig{Replicas: 1})
		for request, want := range map[string]string{
			"GET /topics":                                                  "describe",
			"GET /topics/t/records":                                        "read t",
			"POST /topics/t/records v":                                     "write t",
			"DELETE /topics/_stele.kv.s":                                   "delete kv s",
			"PUT /topics/t/attachments/c":                                  "read t, write c, alter c",
			"DELETE /topics/t/attachments/c":                               "describe t, alter c",
			"POST /topics/t/queues/q?dead-letter=d":                        "create t q, read t q, write d",
			"PATCH /topics/t/queues/q?delete-finished=1":                   "alter t q, delete t",
			"GET /topics/t/queues/q/tenants":                               "read t q",
			"GET /topics/t/queues/q/explain?offset=0":                      "read t q",
			"POST /topics/t/queues/q/pause?tenant=a":                       "alter t q",
			"POST /topics/t/queues/q/cancel?quoted-tenant=%22%22":          "alter t q",
			"POST /topics/t/queues/q/receive":                              "read t q",
			"POST /topics/t/queues/q/redrive":                              "read t q, write t",
			"POST /groups/g/transform?topic=t&to=u,v":                      "read g, read t, write u, write v",
			"POST /groups/g/reset?topic=t&to=start":                        "alter g",
			"GET /leases/s/entries":                                        "read lease s",
			"POST /leases/s/break?name=l":                                  "write lease s",
			"POST /schedules/s/entry?id=i&topic=t":                         "write schedule s, write t",
			"POST /schedules/s/entry?id=i&topic=t&kv=1":                    "write kv s, write t",
			"GET /schedules/s/entries?kv=true":                             "read kv s",
			"GET /schedules/s/entries?kv=false":                            "read schedule s",
			"POST /schedules/s/redirect?from=i&topic=t":                    "manage",
			"POST /backup":                                                 "read, read a",
			"POST /restore":                                                "manage",
			"POST /topics/t/moves?partition=0&from=x&to=y":                 "manage",
			`POST /transactions {"records":[{"topic":"t"},{"topic":"u"}]}`: "write t, write u",
		} {
			asked = nil
			time.Sleep(time.Second) // until the node has forgotten what it allowed
			status, body := h.do(request, bearer)
			assert.Equal(t, want, strings.Join(asked, ", "), "%s: %d %.200s", request, status, body)
		}
	})
}

func TestAScheduledRecordNeedsTheRightToViewItsTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		rules, err := auth.ParseRules("token store:s all\ntoken topic:open view,write\ntoken topic:shut write")
		require.NoError(t, err)
		h := authorizing(t, rules.Authorize)
		scheduler, err := schedule.Open(h.Ctx, h.Node(0), "s", schedule.Config{})
		require.NoError(t, err)

		for _, topic := range []string{"open", "shut"} {
			h.Create(topic, stele.TopicConfig{Replicas: 1})
			record := stele.Record{Value: []byte("for-" + topic)}
			require.NoError(t, scheduler.Add(h.Ctx, schedule.Item{ID: topic, Topic: topic, Record: record, After: time.Hour}))

			for request, denied := range map[string]bool{
				"GET /schedules/s/entries":                      true,
				"GET /schedules/s/entry?id=" + topic:            true,
				"DELETE /dry-run/schedules/s/entry?id=" + topic: false,
			} {
				status, body := h.do(request, bearer)
				assert.Equal(t, topic == "open", strings.Contains(body, "for-"+topic), "%s: %s", request, body)
				assert.Equal(t, denied && topic == "shut", status == http.StatusForbidden, "%s: %s", request, body)
			}
		}

		status, body := h.do("GET /topics/"+scheduler.Topic()+"/records", bearer)
		require.Equal(t, http.StatusForbidden, status, body)
	})
}
