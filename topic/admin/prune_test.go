package admin_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

func TestPruneDeletesOnlyMatchingGroupsWithoutMembers(t *testing.T) {
	withHost(t, func(h *host) {
		require.True(h, h.dryRun("DELETE /groups?match=*").Harmless, "the cluster has never had a group")

		h.Create("t", stele.TopicConfig{})
		for _, name := range []string{"nightly", "web-1", "web-2"} {
			require.NoError(h, h.Node(0).ResetGroup(h.Ctx, name, "t", stele.FromStart()))
		}
		h.OK(h.Node(0).NewConsumer(h.Ctx, stele.ConsumerConfig{Group: "web-3", Topics: []string{"t"}}))

		e := h.dryRun("DELETE /groups?match=web-*", "groups deleted: 2\n", "because they have members: 1\n")
		require.Equal(h, []string{"the group web-1", "the group web-2"}, e.Dependents)
		for _, request := range []string{"DELETE /groups", "DELETE /groups?match="} {
			status, _ := h.do(request, bearer)
			require.Equal(h, 400, status, request)
		}
		require.Len(h, get[[]string](h, "GET /groups"), 4)

		require.Equal(h, "deleted 2 groups, and kept 1 in use", get[api.OrderAnswer](h, "DELETE /groups?match=web-*").Done)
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

		require.Contains(h, h.dryRun("DELETE /groups?match=*").Dependents, "the group weekly")

		done := get[struct{ Effect api.Effect }](h, "DELETE /groups?match=web-*")
		require.Equal(h, []string{"10 more"}, done.Effect.Dependents[100:], "the audit log has the same effect")
	})
}

// A pattern can match groups that the user may not delete.
func TestPruneNeedsTheRightToManageTheCluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := authorizing(t, func(_ context.Context, a auth.Access) bool { return a.Operation != auth.Manage })
		for _, request := range []string{"DELETE /groups?match=*", "DELETE /dry-run/groups?match=*"} {
			status, _ := h.do(request, bearer)
			require.Equal(t, 403, status, request)
		}
	})
}
