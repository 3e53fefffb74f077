//go:build integration

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// delayChanges makes the operations that change the files in a folder of the data directory call wait first.
func delayChanges(disk *simfs.FS, folder string, wait func()) {
	disk.SetHook(func(op simfs.Op) error {
		if op.Seq != 0 && strings.Contains(op.Path, "/"+folder+"/") {
			wait()
		}
		return nil
	})
}

// withOneLeader runs test in a cluster where one node leads the metadata and the topic "t". f calls another node.
func withOneLeader(t *testing.T, test func(c *testcluster.Cluster, f *feature.Fixture, leader int)) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(5 * time.Second) // for the cluster version
		leader := c.MetadataLeader()
		f := feature.On(c.T, c.Node((leader+1)%3))
		for i := 0; ; i++ { // until the leader is also the preferred one, to which leadership would return
			if f.Create("t", stele.TopicConfig{Partitions: 1}).Partitions[0].Replicas[0].Node == c.Node(leader).Status().Node {
				break
			}
			require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
			f.Create(fmt.Sprint("other", i), stele.TopicConfig{Partitions: 1})
		}
		f.Write("t", 0, feature.Words("a")...)
		c.Sleep(time.Second)
		test(c, f, leader)
	})
}

// Property: S7
func TestALeaderWhoseDiskStallsInPartIsReplaced(t *testing.T) {
	longtest.SkipSlow(t)
	write := func(f *feature.Fixture) {
		f.Write("t", 0, feature.Words("b")...)
		require.Equal(f, "a b", f.Text("t"))
	}
	create := func(f *feature.Fixture) {
		f.Create("u", stele.TopicConfig{Partitions: 3})
		for p := range uint32(3) {
			f.Write("u", p, feature.Words("a")...)
		}
	}

	for _, tc := range []struct {
		folder string
		call   func(*feature.Fixture)
		client bool
	}{
		{"topics", write, false},
		{"topics", write, true},
		{"topics", create, false},
		{"meta", create, false},
		{"meta", create, true},
	} {
		t.Run(tc.folder, func(t *testing.T) {
			withOneLeader(t, func(c *testcluster.Cluster, f *feature.Fixture, leader int) {
				member := feature.On(c.T, f.Current())
				if tc.client {
					client, err := stele.Connect(f.Ctx, stele.ClientConfig{
						Cluster:   c.Config(0).Cluster,
						Addrs:     []string{c.Member(leader).Addr},
						Transport: c.Net.Transport("client:0"),

						CallTimeout: 15 * time.Second, // the promised time; a client can learn of the new leader seconds late
					})
					require.NoError(f, err)
					defer client.Abort()
					f.Use(client)
				}

				stall, end := context.WithCancel(f.Ctx)
				defer end()
				delayChanges(c.Member(leader).FS, tc.folder, func() { <-stall.Done() })

				f.Allow(15 * time.Second)
				began := time.Now()
				tc.call(f)
				f.Logf("the calls took %v", time.Since(began))
				f.Until("a problem names the file", func() bool {
					all, err := f.Current().Problems(f.Ctx)
					require.NoError(f, err)
					return slices.ContainsFunc(all, func(p stele.Problem) bool {
						return p.Subject.Node == c.Member(leader).Name && strings.Contains(p.Detail, "/"+tc.folder+"/")
					})
				})

				for range 30 {
					c.Sleep(time.Second)
					s := c.Node(leader).Status()
					require.Equal(f, stele.DiskStalled, s.Readiness.Code)
					require.NotEqual(f, s.Node, s.MetadataLeader)
					require.NotEqual(f, s.Node, member.Replica("t").Leader)
				}

				end()
				c.WaitReady()
			})
		})
	}
}

func TestSlowFilesMoveNoLeadership(t *testing.T) {
	longtest.SkipSlow(t)
	for _, folder := range []string{"topics", "meta"} {
		withOneLeader(t, func(c *testcluster.Cluster, f *feature.Fixture, leader int) {
			terms := func() string { return fmt.Sprint(f.Replica("t").Term, f.Current().Status().Metadata.Term) }
			before := terms()
			p, err := f.Current().NewProducer(stele.ProducerConfig{})
			require.NoError(f, err)
			f.OK(p.Produce(f.Ctx, "t", feature.Words("b")...))
			delayChanges(c.Member(leader).FS, folder, func() { time.Sleep(5 * time.Second) })

			for i := range 6 {
				f.OK(p.Produce(f.Ctx, "t", feature.Words("b")...))
				_, _ = f.Current().CreateTopic(f.Within(5*time.Second), fmt.Sprint("u", i), stele.TopicConfig{}) // only for its writes
			}
			require.Equal(f, before, terms())
			c.Member(leader).FS.SetHook(nil)
			c.Sleep(5 * time.Second)
		})
	}
}

// Leaders that nobody can replace keep serving what does not need the blocked files.
func TestFilesThatStallEverywhereStopNothingElse(t *testing.T) {
	withOneLeader(t, func(c *testcluster.Cluster, f *feature.Fixture, leader int) {
		stall, end := context.WithCancel(f.Ctx)
		defer end()
		for i := range c.Size() {
			delayChanges(c.Member(i).FS, "topics", func() { <-stall.Done() })
		}
		p, err := f.Current().NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		_, err = p.Produce(f.Within(15*time.Second), "t", feature.Words("b")...)
		require.Error(f, err)

		require.Equal(f, stele.DiskStalled, c.Node(leader).Readiness().Code)
		f.OK(f.Current().ListTopics(f.Within(time.Second)))
	})
}

// A commit checks its topics by a linearizable read. A Transform that waited for its own node's
// disk would keep its partitions from the healthy nodes.
func TestATransactionDoesNotWaitForItsNodesMetadata(t *testing.T) {
	withOneLeader(t, func(c *testcluster.Cluster, f *feature.Fixture, leader int) {
		stalled := (leader + 2) % 3
		tr, err := c.Node(stalled).NewTransactor(f.Ctx, stele.TransactorConfig{})
		require.NoError(f, err)

		repaired := make(chan struct{})
		defer close(repaired)
		delayChanges(c.Member(stalled).FS, "journal", func() { <-repaired })
		f.OK(f.Current().SetRetention(f.Ctx, "t", stele.Retention{Age: time.Hour}))

		tx := tr.Begin()
		require.NoError(f, tx.Produce(f.Ctx, "t", feature.Words("b")...))
		require.NoError(f, tx.Commit(f.Within(15*time.Second)))
		require.NoError(f, tx.Wait(f.Ctx))
		require.Equal(f, "a b", f.Text("t"))

		// Its own metadata still shows the topic.
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
		tx = tr.Begin()
		require.NoError(f, tx.Produce(f.Ctx, "t", feature.Words("c")...))
		require.Error(f, tx.Commit(f.Within(15*time.Second)))
	})
}
