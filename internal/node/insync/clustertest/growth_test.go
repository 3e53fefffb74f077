//go:build integration

package clustertest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A growing cluster starts as a single node that has run for a while.
type growing struct{ *testcluster.Cluster }

func runGrowing(t *testing.T, configure func(*stele.Config), test func(*testing.T, growing)) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(time.Minute)
		test(c.T, growing{c})
	})
}

// slowCopies limits copies to 64 KiB a second.
func slowCopies(cfg *stele.Config) { cfg.CopyRate = 64 << 10 }

// create creates a topic with the default replicas, and writes that many KiB to it.
func (g growing) create(topic string, kib int) {
	ctx := g.T.Context()
	_, err := g.Node(0).CreateTopic(ctx, topic, stele.TopicConfig{})
	require.NoError(g.T, err)

	p, err := g.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(g.T, err)
	for range kib / 16 {
		_, err := p.Produce(ctx, topic, stele.Record{Value: make([]byte, 16<<10)})
		require.NoError(g.T, err)
	}
	require.NoError(g.T, p.Close(ctx))
}

func (g growing) createMany(topics, kib int) {
	for i := range topics {
		g.create(fmt.Sprint("t", i), kib)
	}
}

// join starts a new node, and returns its index.
func (g growing) join() int {
	i := g.Add()
	g.Start(i)
	return i
}

func (g growing) mustBeInSync(i int, within time.Duration) {
	g.T.Helper()
	require.NoError(g.T, waitInSync(g.T, g.Node(i), within))
}

// short returns the topics that have fewer complete copies than that, as node i knows them.
func (g growing) short(i, want int) (topics []string) {
	for _, t := range g.Node(i).Topics() {
		p := t.Partitions[0]
		copies := len(p.Replicas)
		if p.Target != nil && p.Target.Waits {
			copies++
		}
		if copies < want {
			topics = append(topics, t.Name)
		}
	}
	return topics
}

// restartTime restarts a node, and returns how long it takes from being ready to being in sync.
func (g growing) restartTime(i int) time.Duration {
	g.Close(i)
	g.Start(i)
	require.NoError(g.T, g.Node(i).WaitReady(g.T.Context()))

	began := time.Now()
	g.mustBeInSync(i, time.Minute)
	return time.Since(began)
}

func TestTheFirstNodeMayStopOnceTheNewOnesAreInSync(t *testing.T) {
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			runGrowing(t, slowCopies, func(t *testing.T, g growing) {
				g.createMany(12, 64)
				for range size - 1 {
					g.join()
				}

				for i := 1; i < size; i++ {
					g.mustBeInSync(i, 2*time.Minute)
				}
				g.Kill(0)

				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				for _, topic := range g.Node(1).Topics() {
					require.Len(t, g.ReadAll(ctx, 1, stele.TopicPartition{Topic: topic.Name}), 4, topic.Name)
				}
			})
		})
	}
}

// A node waits for no copy that only a further node could take, and for none of a topic that has chosen one replica.
func TestNodesThatJoinInTurnWaitForTheirOwnCopies(t *testing.T) {
	runGrowing(t, slowCopies, func(t *testing.T, g growing) {
		g.createMany(4, 256)
		_, err := g.Node(0).CreateTopic(t.Context(), "single", stele.TopicConfig{Replicas: 1})
		require.NoError(t, err)

		for size := 2; size <= 3; size++ {
			i := g.join()
			g.mustBeInSync(i, time.Minute)
			require.Equal(t, []string{"single"}, g.short(i, size))
		}

		// A fourth node only evens out the load, which makes no partition safer.
		g.mustBeInSync(g.join(), 5*time.Second)
	})
}

func TestGrowthIsAwaitedThroughARestartOfTheSource(t *testing.T) {
	runGrowing(t, slowCopies, func(t *testing.T, g growing) {
		g.createMany(2, 1024)
		g.join()
		g.join()
		require.ErrorContains(t, waitInSync(t, g.Node(1), 10*time.Second), "2 partition(s) still have too few replicas, such as t")

		g.Close(0)
		require.Error(t, waitInSync(t, g.Node(1), 20*time.Second), "the source is silent, but not dead")
		g.Start(0)

		g.mustBeInSync(1, 5*time.Minute)
		g.mustBeInSync(2, 5*time.Minute)
		require.Empty(t, g.short(2, 2))
	})
}

func TestGrowthIsNotAwaitedFromADeadSource(t *testing.T) {
	runGrowing(t, slowCopies, func(t *testing.T, g growing) {
		g.createMany(2, 1024)
		g.join()
		g.join()
		require.Error(t, waitInSync(t, g.Node(1), 10*time.Second))

		g.Kill(0)
		g.mustBeInSync(1, time.Minute)
	})
}

// The members that have their copies restart as quickly as ever, whatever the state of a third.
func TestOldMembersDoNotWaitForGrowth(t *testing.T) {
	runGrowing(t, slowCopies, func(t *testing.T, g growing) {
		g.createMany(2, 1024)
		g.join()
		g.Eventually(func() bool { return len(g.short(0, 2)) == 0 }, "two replicas")

		g.join()
		g.Sleep(5 * time.Second)
		for i := range 2 {
			require.LessOrEqual(t, g.restartTime(i), 3*time.Second, "an election at most")
		}
		require.NotEmpty(t, g.short(0, 3), "the third node is still copying")
	})
}

// A topic that is created while a member is down has a replica there from the start, so no copy is due.
func TestAGrownClusterThatCreatesTopicsRestartsQuickly(t *testing.T) {
	runGrowing(t, nil, func(t *testing.T, g growing) {
		g.createMany(2, 16)
		g.join()
		g.mustBeInSync(g.join(), time.Minute)
		g.mustBeInSync(1, time.Minute)

		ctx, cancel := context.WithCancel(t.Context())
		creator := g.Node(0)
		var creating sync.WaitGroup
		defer creating.Wait()
		defer cancel()
		creating.Go(func() {
			for i := 0; testcluster.SleepIn(ctx, 200*time.Millisecond); i++ {
				_, _ = creator.CreateTopic(ctx, fmt.Sprint("new", i), stele.TopicConfig{}) // counted below
			}
		})

		for i := 1; i <= 2; i++ {
			g.Sleep(2 * time.Second)
			require.LessOrEqual(t, g.restartTime(i), 3*time.Second, "an election at most")
		}
		require.Greater(t, len(creator.Topics()), 15)
	})
}

func TestANodeWaitsOnlyForTheCopiesThatFit(t *testing.T) {
	const reserve = 1 << 20
	runGrowing(t, func(cfg *stele.Config) { cfg.DiskReserve, cfg.CopyRate = reserve, 1<<20 }, func(t *testing.T, g growing) {
		g.create("small", 16)
		g.create("large", 16<<10)

		cramped := g.Add()
		g.Member(cramped).FS.SetSize(12 << 20)
		g.Start(cramped)
		g.mustBeInSync(cramped, 30*time.Second)
		g.Sleep(time.Minute)
		require.Equal(t, []string{"large"}, g.short(0, 2))

		// The leader's last plan, which found no room, does not speak for a node that has just joined.
		roomy := g.Add()
		g.StartWith(roomy, func(cfg *stele.Config) { cfg.Observer = true })
		g.mustBeInSync(roomy, time.Minute)
		require.Empty(t, g.short(roomy, 2))

		require.LessOrEqual(t, g.restartTime(cramped), 3*time.Second, "an election at most")
	})
}

func TestACopyThatKeepsFailingIsReported(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	runGrowing(t, func(cfg *stele.Config) { cfg.Logger = zap.New(core) }, func(t *testing.T, g growing) {
		g.create("broken", 64)
		g.create("working", 64)

		i := g.Add()
		g.Member(i).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.Contains(op.Path, "/broken@") && strings.Contains(op.Path, ".reset") {
				return syscall.EIO
			}
			return nil
		})
		g.Start(i)

		listed := func(code, detail string) bool {
			problems, err := g.Node(0).Problems(t.Context())
			require.NoError(t, err)
			return slices.ContainsFunc(problems, func(p stele.Problem) bool {
				return p.Code == code && strings.Contains(p.Title+p.Detail, detail)
			})
		}
		require.ErrorContains(t, waitInSync(t, g.Node(i), time.Minute), "broken/0")
		require.True(t, listed("move_stuck", "broken"))
		if longtest.Enabled() {
			require.True(t, virtual.Until(12*time.Minute, time.Minute, func() bool { return listed("in_sync_stalled", "broken/0") }))
			require.NotZero(t, logs.FilterMessageSnippet("log copy failed").Len(), "the advice of move_stuck quotes it")
		}

		g.Member(i).FS.SetHook(nil)
		g.mustBeInSync(i, 5*time.Minute)
		require.Empty(t, g.short(i, 2))
		require.False(t, listed("in_sync_stalled", ""))
	})
}

func TestGrowthCopies25SmallTopicsASecond(t *testing.T) {
	longtest.Skip(t)
	const topics = 200
	runGrowing(t, nil, func(t *testing.T, g growing) {
		g.createMany(topics, 0)

		began := time.Now()
		g.join()
		g.join()
		g.Eventually(func() bool { return len(g.short(0, 3)) == 0 }, "three replicas")

		took := time.Since(began)
		t.Log("took", took)
		require.Less(t, took, topics/25*time.Second)
	})
}

// requireNoCopyBeganTwice checks the log entries of moves. A topic gets its copies in a pair, which may extend a
// move that waits, or else one after the other.
func requireNoCopyBeganTwice(t *testing.T, started, ended *observer.ObservedLogs) {
	for _, entry := range ended.All() {
		require.Equal(t, "finished", entry.ContextMap()["how"])
	}

	paired := map[string]bool{}
	for _, entry := range started.All() {
		topic := entry.ContextMap()["topic"].(string)
		to := entry.ContextMap()["to"].(string)
		require.False(t, paired[topic], "the pair of %s has given up a copy", topic)
		paired[topic] = strings.Contains(to, " and ")
	}
}

// While a destination is away, other moves take its place at the source, which sends eight copies at a time. The
// interrupted copies then wait for minutes. They are not stuck, and must not lose what they have received.
func TestInterruptedCopiesWaitForTheirTurn(t *testing.T) {
	for name, interrupt := range map[string]func(growing){
		"restart": func(g growing) {
			g.Close(1)
			g.Sleep(45 * time.Second)
			g.Start(1)
		},
		"cut link": func(g growing) {
			g.Isolate(1)
			g.Sleep(45 * time.Second)
			g.Rejoin(1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.Skip(t)
			core, logs := observer.New(zap.InfoLevel)
			configure := func(cfg *stele.Config) {
				cfg.CopyRate = 16 << 10
				cfg.Logger = zap.New(core)
			}

			runGrowing(t, configure, func(t *testing.T, g growing) {
				g.createMany(12, 640)
				g.join()
				g.join()
				g.Sleep(30 * time.Second)
				interrupt(g)

				g.Sleep(time.Minute)
				problems, err := g.Node(0).Problems(t.Context())
				require.NoError(t, err)
				require.NotContains(t, fmt.Sprint(problems), "move_stuck")

				g.EventuallyLong(func() bool { return len(g.short(0, 3)) == 0 }, "three replicas")
				started := logs.FilterMessage("replica move started")
				requireNoCopyBeganTwice(t, started, logs.FilterMessage("replica move ended"))
				require.Equal(t, started.Len(), started.FilterField(zap.String("from", "nowhere")).Len(), "each move only adds replicas")
				require.Zero(t, logs.FilterField(zap.String("why", "the new replica has replaced the old one")).Len())
				require.Zero(t, logs.FilterMessageSnippet("log copy failed").Len())
			})
		})
	}
}
