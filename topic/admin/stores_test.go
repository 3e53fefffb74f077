package admin_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

func TestThePreviewOfAPrefixCountsTheHiddenKeysThatGo(t *testing.T) {
	withHost(t, func(h *host) {
		store, err := kv.Open(h.Ctx, h.Node(0), "s", kv.Config{})
		require.NoError(h, err)

		for prefix, want := range map[string]int{"_": 5, "_stele": 3, "_stele/": 3, "_stele/handled/1": 1, "_a": 1, "_stelex": 0, "a": 1} {
			for _, key := range []string{"_a", "_stele/handled/1", "_stele/handled/2", "_stele/other", "_z", "a"} {
				h.OK(store.Put(h.Ctx, key, nil))
			}

			request := "DELETE /kv/s/entries?prefix=" + prefix
			preview := h.dryRun(request)
			require.EqualValues(h, want, preview.Counts[0].N, prefix)
			require.Equal(h, want, get[api.DeletedKeys](h, request).Deleted, prefix)

			if prefix == "_" {
				require.Contains(h, preview.Text("stele"), "handled again")
			} else if prefix == "_a" {
				require.Empty(h, preview.Notes)
			}
		}
	})
}

func TestAMissingSchedulerNamesTheFlagThatFindsIt(t *testing.T) {
	withHost(t, func(h *host) {
		h.OK(kv.Open(h.Ctx, h.Node(0), "shop", kv.Config{}))
		h.OK(schedule.Open(h.Ctx, h.Node(0), "later", schedule.Config{}))

		for request, want := range map[string]string{
			"GET /schedules/shop/entries":          "no scheduler shop, but a key-value store has that name: add -kv",
			"DELETE /schedules/shop/entry?id=x":    "add -kv",
			"GET /schedules/later/entries?kv=true": "no key-value store later, but a scheduler has that name: omit -kv",
			"GET /schedules/other/entries":         `no scheduler other"`,
			"GET /kv/later/entries":                `no key-value store later"`,
			"GET /leases/shop/entries":             `no lease set shop"`,
		} {
			status, body := h.do(request, bearer)
			require.Equal(h, 404, status, body)
			require.Contains(h, body, want)
			require.Contains(h, body, `"code":"topic_not_found"`)
		}

		h.succeeds("GET /schedules/shop/entries?kv=true")
		h.succeeds("GET /schedules/later/entries")
	})
}
