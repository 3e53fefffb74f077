package admin_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// idle lets time pass, and renews h.Ctx.
func (h *host) idle(d time.Duration) {
	time.Sleep(d)
	h.Allow(5 * time.Minute)
}

// abandon creates groups without members on the topic t.
func (h *host) abandon(names ...string) {
	for _, name := range names {
		require.NoError(h, h.Node(0).ResetGroup(h.Ctx, name, "t", stele.FromStart()))
	}
}

func TestPruneDeletesOnlyMatchingGroupsWithoutMembers(t *testing.T) {
	withHost(t, func(h *host) {
		require.True(h, h.dryRun("DELETE /groups?match=*&unused-for=1m").Harmless, "the cluster has never had a group")

		h.Create("t", stele.TopicConfig{})
		for _, name := range []string{"nightly", "web-1", "web-2"} {
			require.NoError(h, h.Node(0).ResetGroup(h.Ctx, name, "t", stele.FromStart()))
		}
		h.OK(h.Node(0).NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "web-3", Topics: []string{"t"}}))
		h.idle(2 * time.Minute)

		e := h.dryRun("DELETE /groups?match=web-*&unused-for=1m", "groups deleted: 2\n", "because they have members: 1\n")
		require.Equal(h, []string{"the group web-1", "the group web-2"}, e.Dependents)
		for _, request := range []string{
			"DELETE /groups?unused-for=1m",
			"DELETE /groups?unused-for=1m&match=",
			"DELETE /groups?match=*",
			"DELETE /groups?match=*&unused-for=0s",
			"DELETE /groups?match=*&unused-for=1m&listed=1.2",
		} {
			status, _ := h.do(request, bearer)
			require.Equal(h, 400, status, request)
		}
		require.Len(h, get[[]string](h, "GET /groups"), 4)

		require.Equal(h, "deleted 2 groups, and kept 1 that may be in use", get[api.OrderAnswer](h, "DELETE /groups?match=web-*&unused-for=1m").Done)
		require.Equal(h, []string{"nightly", "web-3"}, get[[]string](h, "GET /groups"))
	})
}

// The one group that must stay could otherwise hide among the abandoned ones.
func TestADryRunOfPruneNamesEveryGroup(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		for i := range 110 {
			require.NoError(h, h.Node(0).ResetGroup(h.Ctx, fmt.Sprint("web-", i), "t", stele.FromStart()))
		}
		require.NoError(h, h.Node(0).ResetGroup(h.Ctx, "weekly", "t", stele.FromStart()))
		h.idle(2 * time.Minute)

		require.Contains(h, h.dryRun("DELETE /groups?match=*&unused-for=1m").Dependents, "the group weekly")

		done := get[struct{ Effect api.Effect }](h, "DELETE /groups?match=web-*&unused-for=1m")
		require.Equal(h, []string{"10 more"}, done.Effect.Dependents[100:], "the audit log has the same effect")
	})
}

// A pattern can match groups that the user may not delete.
func TestPruneNeedsTheRightToManageTheCluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, func(_ context.Context, a auth.Access) bool { return a.Operation != auth.Manage })
		for _, request := range []string{"DELETE /groups?match=*&unused-for=1m", "DELETE /dry-run/groups?match=*&unused-for=1m"} {
			status, _ := h.do(request, bearer)
			require.Equal(t, 403, status, request)
		}
	})
}

func TestPruneKeepsAGroupWhoseConsumerIsCutOff(t *testing.T) {
	withHost(t, func(h *host) {
		const prune = "DELETE /groups?match=*&unused-for=1m"
		h.Create("t", stele.TopicConfig{})
		h.abandon("abandoned", "billing")
		h.idle(2 * time.Minute)

		client := h.Connect()
		h.OK(client.NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"t"}, SessionTimeout: 5 * time.Second}))
		h.CutClient(client, 0)
		h.idle(9 * time.Second)
		require.Empty(h, get[api.Group](h, "GET /groups/billing").Members)

		_, body := h.do("DELETE /groups?match=*", bearer)
		require.Contains(h, get[[]string](h, "GET /groups"), "billing")
		require.Contains(h, body, "unused-for is missing")

		get[api.OrderAnswer](h, prune)
		require.Equal(h, []string{"billing"}, get[[]string](h, "GET /groups"))
		h.dryRun(prune, "used more recently: 1\n", "the longest known time without use is ")

		h.idle(time.Minute)
		get[api.OrderAnswer](h, prune)
		require.Empty(h, get[[]string](h, "GET /groups"))
	})
}

func TestPruneKeepsAGroupWhoseLastUseIsUnknown(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const prune = "DELETE /groups?match=*&unused-for=1m"
		h := newHost(t, 3)
		h.Create("t", stele.TopicConfig{})
		h.abandon("g")
		h.idle(2 * time.Minute)
		h.dryRun(prune, "groups deleted: 1\n")

		// The next leader of the coordinator cannot know when the group was used.
		h.Stop(1)
		h.Stop(2)
		h.idle(10 * time.Second)
		h.Restart(1)
		h.Restart(2)
		h.WaitReady()

		get[api.OrderAnswer](h, prune)
		require.Equal(h, []string{"g"}, get[[]string](h, "GET /groups"))

		h.idle(2 * time.Minute)
		get[api.OrderAnswer](h, prune)
		require.Empty(h, get[[]string](h, "GET /groups"))
	})
}

func TestPruneDeletesOnlyWhatItsDryRunHasListed(t *testing.T) {
	withHost(t, func(h *host) {
		const prune = "DELETE /groups?match=*&unused-for=1m"
		h.Create("t", stele.TopicConfig{})
		var kept []string
		for i := range 20 { // so that both kinds share coordinators
			h.abandon(fmt.Sprint("old-", i))
		}
		none := h.dryRun(prune, "groups deleted: 0\n")
		h.idle(2 * time.Minute)
		for i := range 20 {
			kept = append(kept, fmt.Sprint("recent-", i))
		}
		h.abandon(kept...)
		listed := h.dryRun(prune, "groups deleted: 20\n")

		h.abandon("old-0") // it is used again, and then all groups reach the time
		h.idle(2 * time.Minute)

		require.Contains(h, get[api.OrderAnswer](h, prune+"&listed="+none.Listed).Done, "deleted 0 groups")
		done := get[struct{ Effect api.Effect }](h, prune+"&listed="+listed.Listed)
		require.Equal(h, listed.Dependents[1:], done.Effect.Dependents)
		require.ElementsMatch(h, append(kept, "old-0"), get[[]string](h, "GET /groups"))
	})
}

func TestPruneNeedsTheRightToDeleteEachGroup(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, func(_ context.Context, a auth.Access) bool { return a.Operation != auth.Delete || a.Group != "billing" })
		h.Create("t", stele.TopicConfig{})
		h.abandon("billing", "web-1")
		h.idle(2 * time.Minute)

		for _, path := range []string{"/groups", "/dry-run/groups"} {
			status, body := h.do("DELETE "+path+"?match=*&unused-for=1m", bearer)
			require.Equal(t, 403, status, body)
			require.Contains(t, body, "billing")
		}
		require.Len(t, get[[]string](h, "GET /groups"), 2)

		get[api.OrderAnswer](h, "DELETE /groups?match=web-*&unused-for=1m")
		require.Equal(t, []string{"billing"}, get[[]string](h, "GET /groups"))
	})
}

func TestPruneLogsTheUndoOfEachGroup(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		h.abandon("g")
		h.idle(2 * time.Minute)
		want := h.dryRun("DELETE /groups/g")

		get[api.OrderAnswer](h, "DELETE /groups?match=*&unused-for=1m")
		entries := h.audit.FilterMessage("request started").FilterField(zap.String("operation", "deleteGroup")).All()
		require.Len(h, entries, 1)
		require.Equal(h, want, entries[0].ContextMap()["effect"])
	})
}

func TestTheConfirmationsOfAGroupsBatchesAreNotAudited(t *testing.T) {
	withHost(t, func(h *host) {
		status, _ := h.do("POST /groups/g/confirm?batch=unknown", bearer)
		require.Equal(h, 421, status, "the operation has run")
		require.Zero(h, h.audit.FilterField(zap.String("operation", "confirmBatch")).Len())
	})
}

// A form would have to pass on the listing of its dry run.
func TestTheConsoleDoesNotPrune(t *testing.T) {
	withHost(t, func(h *host) {
		for op, want := range map[string]int{"deleteGroup&group=g": 200, "pruneGroups&match=*&unused-for=1m": 404} {
			status, _ := h.do("GET /console/do?op="+op, bearer)
			require.Equal(h, want, status, op)
		}
	})
}
