//go:build integration

package cli

import (
	"encoding/json"
	"io"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func TestIfDeadWithWaitWaitsForTheMark(t *testing.T) {
	t.Parallel()

	// The member is marked dead after the first request.
	decommission := func(flags ...string) (code int, out, errs string) {
		var marked atomic.Bool
		node, _ := fake(t, func(w http.ResponseWriter, r *http.Request) {
			var response any
			switch alive := !marked.Swap(true); {
			case r.URL.Path == "/members":
				response = api.ClusterAnswer{}
			case r.Method == http.MethodGet && alive:
				response = api.PlanAnswer{Blocked: []api.BlockInfo{{Code: stele.BlockAlive.String()}}}
			case r.Method == http.MethodGet:
				response = api.PlanAnswer{}
			case alive:
				w.WriteHeader(http.StatusConflict)
				response = api.AnswerError{Error: "it is not marked dead", Outcome: "refused"}
			default:
				response = api.DepartureAnswer{Name: "c", ID: 3}
			}
			_ = json.NewEncoder(w).Encode(response)
		})
		return runHere(t.Context(), nil, append([]string{"decommission", "-name", "c", "-if-dead", "-http", node}, flags...)...)
	}

	code, out, errs := decommission("-wait")
	require.Zero(t, code, errs)
	require.Contains(t, out, "c is out")

	for _, flags := range [][]string{nil, {"-wait", "-dry-run"}} {
		code, _, errs = decommission(flags...)
		require.NotZero(t, code, flags)
		require.Contains(t, errs, "it is not marked dead")
	}
}

func TestTheWaitForTheMarkEnds(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		waits := func(codes ...stele.BlockCode) time.Duration {
			var blocks []api.BlockInfo
			for _, code := range codes {
				blocks = append(blocks, api.BlockInfo{Code: code.String()})
			}

			began := time.Now()
			require.NoError(t, awaitDeadMark(t.Context(), io.Discard, "c", func() []api.BlockInfo { return blocks }))
			return time.Since(began)
		}

		require.Equal(t, deadMarkWait, waits(stele.BlockAlive), "a mistyped name")
		require.Zero(t, waits(stele.BlockAlive, stele.BlockVoters))
		require.Zero(t, waits())
	})
}
