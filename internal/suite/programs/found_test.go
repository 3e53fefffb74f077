//go:build integration

package programs

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

func coarseTicks(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond }

// Opening a machine takes many reads. A replica that is behind must not delay each of them.
func TestAMachineOpensBesideAReplicaThatIsBehind(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 4, Config: coarseTicks}, func(c *testcluster.Cluster) {
		c.StartAll()
		set := func(node int, key string) error {
			return testcluster.Persist(progressWithin, func(ctx context.Context) error {
				s, err := openSwapper(ctx, c.Node(node))
				if err != nil {
					return err
				}
				defer s.close()
				if _, err := s.Propose(ctx, []byte(key+"=set")); err != nil {
					return err
				}
				return s.Snapshot(ctx)
			})
		}
		require.NoError(c.T, set(0, "first"))
		made, err := c.Node(0).DescribeTopic(c.T.Context(), stateTopic)
		require.NoError(c.T, err)
		snapshots := made.Partitions[1]
		full := c.Hosts(snapshots.Group, []stele.ReplicaID{snapshots.Replicas[0].Replica})[0]
		c.Fill(full, 64<<20)
		c.Member(full).FS.SetSize(1)
		defer c.Member(full).FS.SetSize(0)
		c.Sleep(20 * time.Second)
		writer := c.Hosts(snapshots.Group, []stele.ReplicaID{snapshots.Replicas[1].Replica})[0]
		require.NoError(c.T, set(writer, "second"))
		for node := range 4 {
			if node != full {
				require.NoError(c.T, set(node, fmt.Sprint(node)), "node %d", node)
			}
		}
	})
}

func TestAJumpOfOneClockMovesNoDeadline(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 3, Config: coarseTicks}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(5 * time.Second) // the cluster's version is raised
		ctx, n := c.T.Context(), c.Node(0)
		_, err := n.CreateTopic(ctx, "alarms", stele.TopicConfig{Partitions: 1})
		require.NoError(c.T, err)
		store, err := openKV(ctx, n)
		require.NoError(c.T, err)
		scheduler, err := openScheduler(ctx, n)
		require.NoError(c.T, err)
		_, err = store.Commit(ctx, kv.Put("session", nil).WithTTL(30*time.Minute))
		require.NoError(c.T, err)
		for i := range 3 { // one of them leads
			c.Sleep(10 * time.Second)
			c.Jump(i, time.Hour)
			key := fmt.Sprint(i)
			var calls sync.WaitGroup
			calls.Go(func() {
				if _, err := store.Commit(ctx, kv.Put(key, nil).WithTTL(time.Millisecond)); err != nil {
					c.T.Error(err)
				}
			})
			require.NoError(c.T, scheduler.Add(ctx, schedule.Item{Topic: "alarms", After: time.Second, Record: stele.Record{Value: []byte(key)}}))
			calls.Wait()
			c.Sleep(time.Second)
			c.Jump(i, -time.Hour)
		}
		c.Sleep(20 * time.Second)
		alarms, err := testcluster.ReadTopic(ctx, n, "alarms")
		require.NoError(c.T, err)
		require.Len(c.T, alarms, 3)
		for i := range 3 {
			_, err := store.Get(ctx, fmt.Sprint(i))
			require.ErrorIs(c.T, err, kv.ErrNotFound)
		}
		_, err = store.Get(ctx, "session")
		require.NoError(c.T, err)
	})
}

// A member with a full disk knows the metadata leader, but applies nothing.
func TestAClientLeavesAMemberWithAFullDisk(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 3, Config: coarseTicks}, func(c *testcluster.Cluster) {
		c.StartAll()
		full := (c.MetadataLeader() + 1) % 3
		client, err := stele.Connect(c.T.Context(), stele.ClientConfig{Cluster: "test", Addrs: []string{c.Member(full).Addr}, Transport: c.Net.Transport(clientAddr)})
		require.NoError(c.T, err)
		defer client.Abort()
		c.Fill(full, 64<<20)
		c.Member(full).FS.SetSize(1)
		defer c.Member(full).FS.SetSize(0)
		c.Sleep(30 * time.Second)
		c.Start(c.Add())
		c.Eventually(func() bool { return len(c.Node((full+1)%3).Members()) == 4 }, "the new member has joined")
		c.Eventually(func() bool { return len(client.Members()) == 4 }, "the client learns of the new member")
	})
}

// In this outage a node can no longer be dialed, but still answers the long polls that it has.
func TestALateResponseDoesNotHideSilence(t *testing.T) {
	longtest.Skip(t)
	runOutage(t, 104)
}
