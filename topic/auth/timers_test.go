package auth_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

func TestATimersRecordNeedsTheRightToViewItsTopic(t *testing.T) {
	for name, s := range map[string]setup{"direct": {}, "relayed": {relayed: true}} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := start(t, s, 2)
				for _, topic := range []string{"open", "shut", "gone"} {
					c.Create(topic, stele.TopicConfig{Replicas: 1})
				}

				// With one replica each, the two stores are on different members, so a relay passes one's responses on.
				schedulersOf := func(n *stele.Node) []*schedule.Scheduler {
					store := must(kv.Open(c.Ctx, n, "s", kv.Config{Replicas: 1}))
					return []*schedule.Scheduler{store.Scheduler(), must(schedule.Open(c.Ctx, n, "s", schedule.Config{Replicas: 1}))}
				}
				owners := schedulersOf(c.nodes[0])
				c.rules("worker store:s,topic:open view\nworker topic:shut,topic:gone write\nother * view")
				viewers := schedulersOf(c.connect(c.config("worker")))
				auditors := schedulersOf(c.connect(c.config("other")))

				add := func(to *schedule.Scheduler, id, topic string, r stele.Record) {
					require.NoError(t, to.Add(c.Ctx, schedule.Item{ID: id, Topic: topic, Record: r, After: time.Hour}))
				}
				get := func(from *schedule.Scheduler, id string) func() error {
					return func() error {
						_, found, err := from.Get(c.Ctx, id)
						require.Equal(t, err == nil, found, id)
						return err
					}
				}

				for i, viewer := range viewers {
					add(owners[i], "open", "open", record)
					add(owners[i], "blank", "shut", stele.Record{})
					require.NoError(t, first(viewer.All(c.Ctx)))

					add(owners[i], "value", "shut", stele.Record{Value: []byte("private")})
					add(owners[i], "key", "shut", stele.Record{Key: []byte("private")})
					add(owners[i], "header", "shut", stele.Record{Headers: []stele.Header{{Key: "private"}}})
					for _, id := range []string{"value", "key", "header"} {
						c.checkDenied("read topic:shut", get(viewer, id), id)
					}
					c.checkDenied("read topic:shut", func() error { return first(viewer.All(c.Ctx)) })

					require.NoError(t, get(viewer, "open")())
					require.NoError(t, get(viewer, "blank")())
					require.EqualValues(t, 5, must(viewer.Status(c.Ctx)).Waiting)
					add(owners[i], "gone", "gone", record)
				}

				// The timers of a deleted topic still wait.
				require.NoError(t, c.nodes[0].DeleteTopic(c.Ctx, "gone", stele.WithGrace(0)))
				for i, viewer := range viewers {
					c.checkDenied("read topic:gone", get(viewer, "gone"))
					require.NoError(t, get(auditors[i], "gone")())
					require.NoError(t, first(auditors[i].All(c.Ctx)))
				}
			})
		})
	}
}

// The log of a store has the records of its commits and timers, whatever their topics.
func TestTheLogOfAStoreNeedsTheRightToViewEverything(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := start(t, setup{}, 1)
		c.Create("shut", stele.TopicConfig{})
		timer := schedule.Item{Topic: "shut", Record: record, After: time.Hour}

		store := must(kv.Open(c.Ctx, c.nodes[0], "s", kv.Config{}))
		c.OK(store.Commit(c.Ctx, kv.Schedule(timer)))
		scheduler := must(schedule.Open(c.Ctx, c.nodes[0], "s", schedule.Config{}))
		require.NoError(t, scheduler.Add(c.Ctx, timer))

		c.rules("worker store:s read\nother * view")
		viewer := c.connect(c.config("worker"))
		auditor := c.connect(c.config("other"))
		read := func(n *stele.Node, topic string) error {
			return then(n.NewReader(c.Ctx, stele.TopicPartition{Topic: topic}, stele.FromStart()))(func(r *stele.Reader) error {
				defer r.Close()
				return first(r.Records(c.Ctx))
			})
		}

		for _, log := range []string{store.Topic(), scheduler.Topic()} {
			c.checkDenied("read cluster", func() error { return read(viewer, log) }, log)
			require.NoError(t, read(auditor, log))
		}
	})
}
