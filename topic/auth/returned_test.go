package auth_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/kv"
)

// withoutRule removes the only rule of a client that has opened a store, until the members have noticed.
func withoutRule(t *testing.T, test func(c *cluster, client *stele.Node, store *kv.Store, giveBack func())) {
	virtual.Test(t, func(t *testing.T) {
		const rule = "worker * all"
		c := start(t, setup{}, 1)
		c.rules(rule)
		client := c.connect(c.config("worker"))
		store := must(kv.Open(c.Ctx, client, "s", kv.Config{}))

		c.rules("other * all")
		time.Sleep(70 * time.Second)
		test(c, client, store, func() { c.authorize(must(auth.ParseRules(rule)).Authorize) })
	})
}

func TestARuleThatReturnsHoldsAtOnce(t *testing.T) {
	withoutRule(t, func(c *cluster, client *stele.Node, store *kv.Store, giveBack func()) {
		require.ErrorAs(c, errOf(client.CreateTopic(c.Ctx, "t", stele.TopicConfig{})), new(*stele.DeniedError))
		other := must(kv.Open(c.Ctx, c.nodes[0], "s", kv.Config{}))
		c.OK(other.Put(c.Ctx, "k", nil))

		// The client's requests for metadata renew the member's finding that the user has no rule.
		_, err := stele.Connect(c.Ctx, c.config("worker"))
		require.ErrorAs(c, err, new(*stele.DeniedError))

		giveBack()
		c.OK(store.Put(c.Ctx, "k", nil))
	})
}

func TestAProducerOutlivesTheDenialOfItsID(t *testing.T) {
	withoutRule(t, func(c *cluster, _ *stele.Node, store *kv.Store, giveBack func()) {
		for range 3 {
			began := time.Now()
			err := errOf(store.Put(c.Ctx, "denied", nil))
			require.ErrorAs(c, err, new(*stele.DeniedError))
			require.Equal(c, stele.OutcomeRefused, stele.OutcomeOf(err))
			require.Less(c, time.Since(began), 500*time.Millisecond)
		}

		giveBack()
		time.Sleep(5 * time.Second)
		c.OK(store.Put(c.Ctx, "k", nil))
		require.ErrorIs(c, errOf(store.Get(c.Ctx, "denied")), kv.ErrNotFound)
	})
}
