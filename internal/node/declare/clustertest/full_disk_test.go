//go:build integration

package clustertest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/schedule"
)

// A setupStep is a call that a program makes at each start.
type setupStep struct {
	name string
	call func(context.Context, *stele.Node) error
}

var setup = []setupStep{
	{"EnsureTopic", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(n.EnsureTopic(ctx, "sales", stele.TopicConfig{Retention: stele.Retention{Age: day}}))
	}},
	{"CreateTopic", func(ctx context.Context, n *stele.Node) error {
		if _, err := n.CreateTopic(ctx, "copy", stele.TopicConfig{}); !errors.Is(err, stele.ErrTopicExists) {
			return err
		}
		return nil
	}},
	{"Attach", func(ctx context.Context, n *stele.Node) error {
		return n.Attach(ctx, "sales", "copy", stele.AttachConfig{})
	}},
	{"EnsureQueue", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(n.EnsureQueue(ctx, "sales", "print", stele.QueueConfig{Visibility: time.Minute}))
	}},
	{"CreateQueue", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(n.CreateQueue(ctx, "sales", "mail", stele.QueueConfig{}))
	}},
	{"kv.Open", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(kv.Open(ctx, n, "plain", kv.Config{}))
	}},
	{"kv.Open with HistoryBytes", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(kv.Open(ctx, n, "watched", kv.Config{HistoryBytes: 1 << 20}))
	}},
	{"lease.Open", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(lease.Open(ctx, n, "locks", lease.Config{}))
	}},
	{"schedule.Open", func(ctx context.Context, n *stele.Node) error {
		return feature.ErrOf(schedule.Open(ctx, n, "later", schedule.Config{}))
	}},
	{"a recurring item", func(ctx context.Context, n *stele.Node) error {
		scheduler, err := schedule.Open(ctx, n, "later", schedule.Config{})
		if err != nil {
			return err
		}
		return scheduler.Add(ctx, schedule.Item{ID: "report", Topic: "sales", Repeat: "@daily"})
	}},
	{"NewProducer", func(ctx context.Context, n *stele.Node) error {
		p, err := n.NewProducer(stele.ProducerConfig{Name: "till"})
		if err != nil {
			return err
		}
		return p.Close(ctx)
	}},
}

func TestAProgramStartsAgainOnAFullDisk(t *testing.T) {
	for name, nodes := range map[string]int{"one node": 1, "three nodes": 3} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, nodes, func(f *feature.Fixture) {
				for _, step := range setup {
					require.NoError(f, step.call(f.Ctx, f.Current()), step.name)
				}
				repeat := func(when string, node *stele.Node, limit time.Duration) {
					for _, step := range setup {
						assert.NoError(f, step.call(f.Within(limit), node), "%s, %s", step.name, when)
					}
				}

				for i := range nodes {
					f.FillDisk(i)
				}
				virtual.Sleep(5 * time.Second) // for the leaderships to settle
				for i := range nodes {
					repeat("on a member", f.Node(i), time.Second)
				}
				repeat("on a client", f.Connect(), time.Second)

				for when, stop := range map[string]func(int){"after a crash": f.Kill, "after Close": f.Stop} {
					for i := range nodes {
						stop(i)
					}
					for i := range nodes {
						f.Restart(i)
					}
					require.NoError(f, f.Current().WaitReady(f.Within(10*time.Second)), when)
					repeat(when, f.Current(), 5*time.Second) // the partitions elect their leaders first
					require.True(f, f.Current().Status().Disk.Full)
				}
			}, func(cfg *stele.Config) {
				cfg.InitialState = stele.InitialState{Topics: []stele.TopicSpec{{Name: "first"}}}
			})
		})
	}
}

func TestAChangeIsNotTakenForARepetitionOnAFullDisk(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		n := f.Current()
		for _, step := range setup {
			require.NoError(f, step.call(f.Ctx, n), step.name)
		}
		f.Create("other", stele.TopicConfig{})
		f.Create("gone", stele.TopicConfig{})
		scheduler, err := schedule.Open(f.Ctx, n, "later", schedule.Config{})
		require.NoError(f, err)

		f.FillDisk(0)
		virtual.Sleep(5 * time.Second)
		require.NoError(f, n.DeleteTopic(f.Ctx, "gone", stele.WithGrace(0)))

		// The deadline falls between two attempts. One that it interrupted would have an unknown outcome.
		soon := func() context.Context { return f.Within(1050 * time.Millisecond) }
		report := schedule.Item{ID: "report", Topic: "sales", Repeat: "@daily"}
		add := func(change func(*schedule.Item)) error {
			changed := report
			change(&changed)
			return scheduler.Add(soon(), report, changed)
		}
		for name, err := range map[string]error{
			"a new topic":     feature.ErrOf(n.EnsureTopic(soon(), "new", stele.TopicConfig{})),
			"a deleted topic": feature.ErrOf(n.EnsureTopic(soon(), "gone", stele.TopicConfig{})),
			"a new child":     n.Attach(soon(), "sales", "other", stele.AttachConfig{}),
			"another delay":   n.Attach(soon(), "sales", "copy", stele.AttachConfig{Delay: time.Hour}),
			"more history":    feature.ErrOf(kv.Open(soon(), n, "watched", kv.Config{HistoryBytes: 2 << 20})),
			"a new item":      add(func(it *schedule.Item) { it.ID = "new" }),
			"another rule":    add(func(it *schedule.Item) { it.Repeat = "@hourly" }),
			"another topic":   add(func(it *schedule.Item) { it.Topic = "other" }),
			"another record":  add(func(it *schedule.Item) { it.Record.Value = []byte("v") }),
			"a single item":   add(func(it *schedule.Item) { it.Repeat = "" }),
		} {
			assert.ErrorAs(f, err, new(*stele.DiskFullError), name)
		}

		_, err = n.EnsureTopic(soon(), "sales", stele.TopicConfig{Partitions: 1 << 30})
		require.ErrorAs(f, err, new(*stele.InvalidError))
		added, err := scheduler.AddIfAbsent(soon(), schedule.Item{ID: "report", Topic: "other"})
		require.NoError(f, err)
		require.False(f, added)
	})
}

func TestARepeatedDeclarationWritesNothing(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		ensureTopic(f, stele.TopicConfig{})
		meta := f.Node(f.MetadataLeader()).Internals().Meta

		// Heartbeats and the cluster's time add at most one entry each in the time that this takes.
		before := meta.GroupStatus().Commit
		for i := range 12 {
			f.Via = i % 3
			ensureTopic(f, stele.TopicConfig{})
		}
		require.LessOrEqual(f, meta.GroupStatus().Commit, before+2)
	})
}

func TestALeaderThatIsCutOffDoesNotSayThatATopicExists(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		former := f.MetadataLeader()
		f.Partition(former)

		_, err := f.Node(former).CreateTopic(f.Within(time.Second), "t", stele.TopicConfig{})
		require.Error(f, err)
		require.NotErrorIs(f, err, stele.ErrTopicExists, "the majority may have deleted it")
	})
}
