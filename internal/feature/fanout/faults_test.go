package fanout_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/topictest"
)

// restartAsLeader restarts a single node and calls act with the leader of a partition
// in place of its server, to commit what a stale node might. Then it restarts it again.
func (f *fixture) restartAsLeader(c *topictest.Cluster, name string, act func(ext.Appender)) {
	to, leaders := ext.Partition{Incarnation: f.describe(name).Incarnation}, make(chan ext.Leader, 1)
	c.Restart(0)
	host := c.Node(0).Internals().Topics.Internals()
	host.Serve(ext.Fanout, func(l ext.Leader) ext.Server {
		if l.Partition() == to {
			leaders <- l
		}
		return idleServer{}
	})
	f.ok(host.Call(f.ctx, ext.Request{To: to, Feature: ext.Fanout}))
	act((<-leaders).(ext.Appender))
	c.Restart(0)
	f.node = c.Node(0)
}

type idleServer struct{}

func (idleServer) Run(context.Context)                            {}
func (idleServer) Handle(context.Context, []byte) ([]byte, error) { return nil, nil }

// Property: X6
func TestStaleAttachEpochSkipsNothing(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.attach("child", 0)
		old := f.list("child")[0].Epoch
		require.NoError(f, f.node.Detach(f.ctx, "parent", "child"))
		f.attach("child", 20*time.Second)
		f.produce(0, "a", "b")
		f.restartAsLeader(c, "parent", func(l ext.Appender) {
			f.ok(l.Propose(f.ctx, fanstate.Sync{Revision: old, Children: []fanstate.Child{{Epoch: old}}}.Command()))
			f.ok(l.Propose(f.ctx, fanstate.Progress{{Epoch: old, Position: fanstate.Position{Mark: ext.Mark{Offset: 2}}}}.Command()))
		})
		require.Equal(f, []string{"a", "b"}, f.copied("child", 0))
	})
}

// Property: F2
func TestLateBatchAfterDetach(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.attach("child", 0)
		span := fanstate.Span{Epoch: f.list("child")[0].Epoch, To: fanstate.Position{Mark: ext.Mark{Offset: 1}}}
		require.NoError(f, f.node.Detach(f.ctx, "parent", "child"))
		f.restartAsLeader(c, "child", func(l ext.Appender) {
			var b batch.Builder
			b.Append(&stele.Record{})
			err := l.Append(f.ctx, b.Build(batch.Info{Incarnation: l.Partition().Incarnation}), span.Append(nil))
			require.ErrorIs(f, err, fanstate.ErrDetached)
		})
		require.Empty(f, f.values("child", 0))
	})
}

// Property: F3
func TestDelayWithClockJump(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		const delay = 4 * time.Second
		f := new(fixture).init(c.T, c.Node(0), stele.TopicConfig{})
		f.attach("child", delay)
		var due []time.Time
		for range 3 {
			due = append(due, time.Now().Add(delay))
			f.produce(0, "a")
			c.Sleep(time.Second)
		}
		for i := range c.Size() {
			status := c.Node(i).Status()
			for _, p := range status.Partitions {
				if p.Incarnation == f.describe("parent").Incarnation && p.Leader == status.Node {
					c.Jump(i, time.Hour)
				}
			}
		}
		f.until(func() bool {
			n := len(f.values("child", 0))
			require.False(f, n > 0 && time.Now().Before(due[n-1]), "record %d arrived early", n-1)
			return n == len(due)
		})
	})
}

func TestLeadersFail(t *testing.T) {
	longtest.Skip(t)
	withCluster(t, 3, stele.TopicConfig{}, func(f *fixture, c *topictest.Cluster) {
		f.attach("child", 0)
		for round := range 8 {
			victim := c.Leader([]string{"parent", "child"}[round%2], 0)
			f.node = c.Node((victim + 1) % 3)
			f.produce(0, numbered(20*round, 10)...)
			if round%4 < 2 {
				c.Kill(victim)
			} else {
				c.Partition(victim)
			}
			f.produce(0, numbered(20*round+10, 10)...)
			require.Equal(f, numbered(0, 20*round+20), f.copied("child", 0))
			c.Heal()
			if round%4 < 2 {
				c.Restart(victim)
			}
			c.WaitReady()
		}
	})
}

func TestUnavailableChildBlocksNoOther(t *testing.T) {
	longtest.Skip(t)
	withCluster(t, 3, stele.TopicConfig{Replicas: 1}, func(f *fixture, c *topictest.Cluster) {
		f.ok(f.node.CreateTopic(f.ctx, "other", stele.TopicConfig{}))
		f.attach("child", 0)
		f.attach("other", 0)
		victim := c.Leader("child", 0)
		f.node = c.Node(c.Leader("parent", 0))
		c.Kill(victim)
		f.produce(0, "a", "b")
		require.Equal(f, []string{"a", "b"}, f.copied("other", 0))
		require.EqualValues(f, 2, f.list("child")[0].Lag)

		short, cancel := context.WithTimeout(f.ctx, 3*time.Second)
		defer cancel()
		require.Equal(f, stele.OutcomeUnknown, stele.OutcomeOf(f.node.Detach(short, "parent", "child")))
		c.Restart(victim)
		require.ErrorIs(f, f.node.Detach(f.ctx, "parent", "child"), stele.ErrNotAttached)
		require.Empty(f, f.values("child", 0))
	})
}

// Node 0 survives with a current replica of one topic and an old replica of the other.
//
// Property: F2, G4
func TestForcedRecovery(t *testing.T) {
	longtest.Skip(t)
	for _, behind := range []string{"parent", "child"} {
		testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
			c.StartAll()
			f := new(fixture).init(c.T, c.Node(1), stele.TopicConfig{})
			f.attach("child", 3*time.Second)
			f.produce(0, "a")
			f.copied("child", 0)
			want := []string{"a", "b", "c", "d"}
			if behind == "child" {
				f.produce(0, "b")
			} else { // the child gets a record that the parent will not have
				var b batch.Builder
				b.Append(&stele.Record{Value: []byte("b")})
				child := f.describe("child").Incarnation
				r := fanstate.Request{Kind: fanstate.KindDeliver, Revision: 1, Batch: b.Build(batch.Info{Incarnation: child})}
				r.Span.Epoch, r.Span.From.Offset, r.Span.To.Offset = 1, 1, 2
				f.ok(f.node.Internals().Topics.Internals().Call(f.ctx, ext.Request{To: ext.Partition{Incarnation: child}, Feature: ext.Fanout, Body: r.Encode()}))
			}
			c.Sleep(time.Second)
			c.Close(0)
			require.Equal(f, want[:2], f.copied("child", 0))
			c.Kill(1)
			c.Kill(2)

			c.RecoverAlone(0)
			c.Start(0)
			f.node = c.Node(0)
			f.produce(0, "c", "d")
			require.Equal(f, want, f.copied("child", 0), behind)
			require.Zero(f, f.list("child")[0].Lost)
		})
	}
}
