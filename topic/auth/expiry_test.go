package auth_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/invariant"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
)

// justBooted is the clock of a machine on which a single node must wait before it counts its downtime.
type justBooted struct{ clock.Clock }

func (justBooted) Uptime() time.Duration { return 0 }

func TestAUserWhoMayOnlyWriteRevivesNoKey(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		store := must(kv.Open(c.Ctx, c.nodes[0], "s", kv.Config{}))
		revision := must(store.Commit(c.Ctx, kv.Put("k", nil).WithTTL(time.Minute)))
		c.nodes[0].Abort()
		time.Sleep(10 * time.Minute)
		c.Ctx = invariant.With(c.Ctx, &invariant.Watch{Clock: justBooted{clock.System()}})
		c.open(0)

		store = must(kv.Open(c.Ctx, c.connect(c.config("worker")), "s", kv.Config{}))
		c.authorize(func(_ context.Context, a auth.Access) bool { return a.Operation == auth.Write })
		time.Sleep(time.Second)
		_, err := store.Update(c.Ctx, "k", nil, revision)
		require.ErrorContains(t, err, "has not deleted it yet")
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))

		time.Sleep(5 * time.Minute) // until a single node counts its downtime
		require.ErrorIs(t, errOf(store.Update(c.Ctx, "k", nil, revision)), kv.ErrConflict)
	})
}
