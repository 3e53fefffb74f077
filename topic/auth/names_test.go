package auth_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
)

// known returns the names of the topics in a client's copy of the metadata.
func known(n *stele.Node) (names []string) {
	for _, t := range n.Internals().Meta.Topics() {
		names = append(names, t.Name)
	}
	return names
}

// metadata returns the second member's response to a linearizable request for what has changed after an index.
func (c caller) metadata(method string, since uint64) (string, error) {
	to := "node-1:1"
	req := append(codec.AppendUvarints([]byte{1}, since), 1, 0, 0, 0, 0)
	if c.relayed {
		to = "node-0:1"
		req = append(c.envelope(method), req...)
		method = "link.relay"
	}
	response, err := c.tr.Call(c.Within(5*time.Second), to, method, req)
	return string(response), err
}

func TestADeviceSeesOnlyItsTopics(t *testing.T) {
	eachSetup(t, 2, func(c *cluster) {
		for _, name := range []string{"sales", "settings", "payroll"} {
			c.Create(name, stele.TopicConfig{})
		}
		require.NoError(c, c.nodes[0].ResetGroup(c.Ctx, "auditors", "payroll", stele.FromStart()))
		c.rules(fleetRules)

		n := c.connect(c.config("worker"))
		c.Create("payroll-2", stele.TopicConfig{})
		time.Sleep(5 * time.Second)
		require.Equal(c, []string{reserved.Coordinators, "sales", "settings"}, known(n))

		// A topic of others looks like one that does not exist.
		exists := errOf(n.Offsets(c.Ctx, "payroll"))
		require.ErrorIs(c, exists, stele.ErrTopicNotFound)
		require.ErrorContains(c, exists, "or the user has no right to it")
		require.EqualError(c, errOf(n.Offsets(c.Ctx, "absent")), strings.ReplaceAll(exists.Error(), "payroll", "absent"))

		c.checkDenied("describe cluster", func() error { return errOf(n.Problems(c.Ctx)) })
		c.checkDenied("describe cluster", func() error { return errOf(n.ListGroups(c.Ctx)) })

		// No other request helps.
		raw := c.caller("worker", clientID)
		require.Equal(c, "describe cluster", raw.ask("topic.broker", nil))
		for _, method := range []string{"meta.mirror", "member.client"} {
			for since := range uint64(2) {
				response := must(raw.metadata(method, since))
				require.Contains(c, response, "sales")
				require.NotContains(c, response, "payroll")
			}
		}
	})
}

func TestOtherUsersSeeAllTopics(t *testing.T) {
	rules := must(auth.ParseRules("worker sales read\nother sales mirror"))
	for name, authorize := range map[string]func(context.Context, auth.Access) bool{
		"a rule without mirror":      rules.Authorize,
		"a rule for every user":      must(auth.ParseRules("* sales read")).Authorize,
		"a rule for a group":         must(auth.ParseRules("worker group:g read")).Authorize,
		"a device that may describe": must(auth.ParseRules("worker sales mirror\nworker * describe")).Authorize,
		"a function without rules":   func(_ context.Context, a auth.Access) bool { return a.Topic == "later" },
		"a function that grants more than its rules": func(ctx context.Context, a auth.Access) bool {
			return new(auth.Rules).Authorize(ctx, a) || a.Topic == "sales"
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, setup{}, 1)
				c.Create("sales", stele.TopicConfig{})
				c.Create("payroll", stele.TopicConfig{})
				c.authorize(authorize)

				n := c.connect(c.config("worker"))
				require.Equal(t, []string{"payroll", "sales"}, known(n))
				c.OK(n.Problems(c.Ctx))
			})
		})
	}
}

func TestADeviceSeesThePartsOfItsTopics(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		part := func(name string) string {
			hidden := reserved.HiddenPart(c.Create(name, stele.TopicConfig{}).Incarnation)
			c.OK(c.nodes[0].CreateTopic(reserved.Permit(c.Ctx), hidden, stele.TopicConfig{Partitions: reserved.Partitions}))
			return hidden
		}
		own := part("jobs")
		part("payroll")
		c.rules(fleetRules + "worker queue:jobs/q read")

		require.Equal(t, []string{own, "jobs"}, known(c.connect(c.config("worker"))))
	})
}

func TestADeviceFollowsItsRules(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		c.Create("prices", stele.TopicConfig{})
		c.Create("payroll", stele.TopicConfig{})
		c.rules(fleetRules)
		n := c.connect(c.config("worker"))
		require.Empty(t, known(n))

		c.Create("settings", stele.TopicConfig{})
		c.Until("a new topic appears", func() bool { return len(known(n)) == 1 })

		// A new right needs no change of the metadata.
		c.rules(fleetRules + "worker prices read")
		c.OK(n.Offsets(c.Ctx, "prices"))

		// A topic does not count as deleted when its right is withdrawn.
		c.rules(fleetRules)
		require.NoError(t, c.nodes[0].DeleteTopic(c.Ctx, "settings"))
		c.Until("a deleted topic is gone", func() bool { return len(known(n)) == 1 })
		c.checkDenied("describe topic:prices", func() error { return errOf(n.Offsets(c.Ctx, "prices")) })

		c.rules("worker payroll read")
		c.OK(n.Offsets(c.Ctx, "payroll"))
	})
}

func TestAFaultyFunctionRevealsNoTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		c.Create("payroll", stele.TopicConfig{})
		c.rules(fleetRules)
		c.connect(c.config("other"))

		c.authorize(func(context.Context, auth.Access) bool { panic("fault") })
		_, err := stele.Connect(c.Within(3*time.Second), c.config("worker"))
		require.ErrorContains(t, err, "panicked")
	})
}

func TestAFunctionMayFallBackOnASlowLookup(t *testing.T) {
	for name, c := range map[string]struct {
		rules  string
		lookup time.Duration
	}{
		"the user has no rule":          {"other * all", 20 * time.Millisecond},
		"its rule spares it the lookup": {"worker zulu write", time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				cluster := start(t, setup{}, 1)
				for i := range 30 {
					cluster.Create(fmt.Sprint("topic-", i), stele.TopicConfig{})
				}
				cluster.Create("zulu", stele.TopicConfig{})

				rules := must(auth.ParseRules(c.rules))
				var lookups atomic.Int64
				cluster.authorize(func(ctx context.Context, a auth.Access) bool {
					if rules.Authorize(ctx, a) {
						return true
					}
					lookups.Add(1)
					return clock.Sleep(ctx, c.lookup, nil) == nil && a.Topic == "zulu"
				})

				n := cluster.connect(cluster.config("worker"))
				cluster.OK(must(n.NewProducer(stele.ProducerConfig{})).Produce(cluster.Ctx, "zulu", record))

				before := lookups.Load()
				time.Sleep(50 * time.Second)
				require.Equal(t, before, lookups.Load(), "an idle client causes a question once a minute")
			})
		})
	}
}

func TestADeviceConnectsAlthoughEachDenialIsSlow(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		for i := range 40 {
			c.Create(fmt.Sprint("topic-", i), stele.TopicConfig{})
		}
		c.Create("sales", stele.TopicConfig{})

		rules := must(auth.ParseRules(fleetRules))
		c.authorize(func(ctx context.Context, a auth.Access) bool {
			if rules.Authorize(ctx, a) {
				return true
			}
			_ = clock.Sleep(ctx, 20*time.Millisecond, nil)
			return false
		})

		n, err := stele.Connect(c.Within(20*time.Second), c.config("worker"))
		require.NoError(t, err)
		defer n.Abort()
		require.Equal(t, []string{"sales"}, known(n))
	})
}

func TestAUserThatIsLockedOutCannotConnectWhileALookupHangs(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		rules := must(auth.ParseRules("worker * none"))
		c.authorize(func(ctx context.Context, a auth.Access) bool {
			return rules.Authorize(ctx, a) || clock.Sleep(ctx, time.Hour, nil) == nil
		})

		_, err := stele.Connect(c.Ctx, c.config("worker"))
		require.ErrorAs(t, err, new(*stele.DeniedError))
	})
}

func TestAUserWithoutARuleIsRefusedAtOnce(t *testing.T) {
	eachSetup(t, 2, func(c *cluster) {
		c.Create("payroll", stele.TopicConfig{})
		c.rules("other * all")

		cfg := c.config("worker")
		cfg.Addrs = append(cfg.Addrs, "down:1")
		began := time.Now()
		_, err := stele.Connect(c.Ctx, cfg)
		require.ErrorAs(c, err, new(*stele.DeniedError))
		require.ErrorContains(c, err, `user "worker", reason "the cluster's access rules have no line for this user, or lock it out;`)
		require.ErrorContains(c, err, "give it a rule such as `USER * describe`, and remove any rule that gives it none")
		require.Equal(c, stele.OutcomeRefused, stele.OutcomeOf(err))
		require.Less(c, time.Since(began), 500*time.Millisecond)

		// It gains nothing by claiming to have an earlier copy.
		raw := c.caller("worker", clientID)
		response := must(raw.metadata("meta.mirror", 1))
		require.NotContains(c, response, "payroll")
		require.NotContains(c, response, "node-0")
		require.NotEqual(c, served, raw.ask("status.report", nil))
	})
}

func TestAClientOutlastsTheLossOfItsRules(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		c.Create("in", stele.TopicConfig{})
		c.rules("worker in* all")
		n := c.connect(c.config("worker"))

		c.rules("")
		time.Sleep(time.Minute + 5*time.Second) // until the member asks again, and for the poll that was waiting
		c.Create("in-2", stele.TopicConfig{})
		time.Sleep(time.Minute)
		require.Equal(t, []string{"in"}, known(n))
		c.checkDenied("describe topic:in", func() error { return errOf(n.Offsets(c.Ctx, "in")) })

		began := time.Now()
		require.ErrorAs(t, errOf(must(n.NewProducer(stele.ProducerConfig{})).Produce(c.Ctx, "in", record)), new(*stele.DeniedError))
		require.Less(t, time.Since(began), time.Second)

		c.rules("worker in* all")
		c.Until("it has what it missed", func() bool { return len(known(n)) == 2 })
	})
}

func TestADevicesStartDoesNotGrowWithOtherTopics(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 2)
		c.Create("sales", stele.TopicConfig{})
		c.rules(fleetRules)
		device := c.caller("worker", clientID)
		before := len(must(device.metadata("member.client", 0)))

		for i := range 40 {
			c.Create(fmt.Sprint("other-", i), stele.TopicConfig{Replicas: 1})
		}
		after := len(must(device.metadata("member.client", 0)))
		t.Logf("%d B, then %d B, and %d B for all", before, after, len(must(c.caller("", clientID+1).metadata("member.client", 0))))
		require.LessOrEqual(t, after, before+2, "two indexes may take another byte each")
	})
}
