package archive

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/backup"
)

// beforeReads calls f before each read by which a backup copies records.
func beforeReads(f func(name string)) func(*stele.Config) {
	return func(c *stele.Config) {
		c.Trace = func(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
			if op.Name == topic.OpFetch && op.Bytes == 1<<20 {
				f(op.Topic)
			}
			return ctx, func(error) {}
		}
	}
}

// An interval is the time from the start of a call to its acknowledgement.
type interval struct{ sent, acked time.Time }

func timed(f func()) interval {
	sent := time.Now()
	f()
	return interval{sent, time.Now()}
}

// A tenant is the ledger of a topic whose records are the numbers from 0.
type tenant struct {
	name    string
	writes  []interval
	deleted interval // zero while it exists
}

// A churn is a service with a topic for each tenant. Before it deletes one, a transaction notes the
// tenant's name in the topics "closed" and "billed".
type churn struct {
	*site
	random     *rand.Rand
	transactor *stele.Transactor

	all, live []*tenant
	deletions sync.WaitGroup
}

// startChurn starts a cluster whose backups read slowly, so that a full one outlasts several deletions.
func startChurn(t *testing.T, nodes int, seed uint64, cfg Config) *churn {
	slow := beforeReads(func(string) { time.Sleep(4 * time.Second) })
	c := &churn{
		site:   newSite(feature.Start(t, nodes, slow), new(bucket.Memory), cfg),
		random: rand.New(rand.NewPCG(seed, 0)),
	}

	var err error
	c.transactor, err = c.Current().NewTransactor(c.Ctx, stele.TransactorConfig{})
	require.NoError(t, err)

	c.Create("closed", stele.TopicConfig{})
	c.Create("billed", stele.TopicConfig{})
	for range 30 {
		c.open()
	}

	for i := range nodes {
		c.archive(i, c.Node(i))
	}
	c.Until("archiving is on", func() bool { return feature.ErrOf(Describe(c.Ctx, c.Current())) == nil })
	return c
}

func (c *churn) open() {
	t := &tenant{name: fmt.Sprintf("tenant-%03d", len(c.all))}
	c.Create(t.name, stele.TopicConfig{Compact: c.random.IntN(3) == 0})
	c.add(t)
	c.all = append(c.all, t)
	c.live = append(c.live, t)
}

func (c *churn) add(t *tenant) {
	record := feature.Keyed(feature.Count(len(t.writes), 1))
	t.writes = append(t.writes, timed(func() { c.Write(t.name, 0, record...) }))
}

func (c *churn) close(t *tenant) {
	note := feature.Words(t.name)[0]
	tx := c.transactor.Begin()
	require.NoError(c, tx.Produce(c.Ctx, "closed", note))
	require.NoError(c, tx.Produce(c.Ctx, "billed", note))
	require.NoError(c, tx.Commit(c.Ctx))

	// The deletion waits for a point, and other work goes on meanwhile.
	c.deletions.Go(func() {
		t.deleted = timed(func() { assert.NoError(c, c.Current().DeleteTopic(c.Ctx, t.name, stele.WithGrace(0))) })
	})
}

// run replaces a tenant every three seconds, until done reports true.
func (c *churn) run(limit time.Duration, what string, done func() bool) {
	c.Helper()
	defer c.deletions.Wait()

	for deadline := time.Now().Add(limit); !done(); time.Sleep(3 * time.Second) {
		require.True(c, time.Now().Before(deadline), "not within %v: %s; %+v", limit, what, c.status())

		i := c.random.IntN(len(c.live))
		old := c.live[i]
		c.live = slices.Delete(c.live, i, i+1)
		c.close(old)

		c.open()
		c.add(c.live[c.random.IntN(len(c.live))])
	}
}

// check restores a point into a new cluster, and compares that with the ledger.
func (c *churn) check(p Point) {
	c.Helper()
	target := feature.Start(c.TB, 1)
	defer target.Stop(0)
	summary, err := Restore(target.Ctx, target.Current(), c.store, p, backup.RestoreConfig{Replicas: 1})
	require.NoError(c, err, "point %d", p.Number)
	require.Zero(c, summary.Lost)

	closed := strings.Fields(target.Text("closed"))
	require.ElementsMatch(c, closed, strings.Fields(target.Text("billed")), "point %d has whole transactions", p.Number)

	for _, t := range c.all {
		where := fmt.Sprintf("%s in point %d", t.name, p.Number)
		if !slices.Contains(summary.Topics, t.name) {
			if t.writes[0].acked.Before(p.Time) {
				require.Contains(c, closed, t.name, "%s is missing, but not closed", where)
				require.False(c, t.deleted.sent.After(p.Until), "%s is missing before its deletion", where)
			}
			continue
		}

		text := target.Text(t.name)
		n := len(strings.Fields(text))
		require.Equal(c, feature.Count(0, n), text, where)
		require.True(c, n == len(t.writes) || !t.writes[n].acked.Before(p.Time), "%s lacks record %d", where, n)
		require.True(c, n == 0 || !t.writes[n-1].sent.After(p.Until), "%s has record %d too early", where, n-1)
	}
}

func (c *churn) checkAll() {
	c.Helper()
	for _, a := range c.archivers {
		a.Close()
	}
	c.verify()

	for p, err := range Points(c.Ctx, c.store, "") {
		require.NoError(c, err)
		c.check(p)
	}
}

// bases counts the bases that can be restored.
func (s *site) bases() int {
	s.Helper()
	c, err := newClient(s.store, readPatience)
	require.NoError(s, err)
	h, err := c.inventory(s.Ctx, s.status().History)
	require.NoError(s, err)
	return len(h.bases)
}

func TestEveryPointIsWholeWhileTopicsComeAndGo(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range longtest.Pick[uint64](1, 6) {
		virtual.Test(t, func(t *testing.T) {
			c := startChurn(t, 1+int(seed%2*2), seed, brief)
			c.run(time.Minute, "the first point", func() bool { return c.status().Point > 0 })

			bases := longtest.Pick(1, 2)
			c.run(4*time.Minute, "the bases", func() bool { return c.bases() >= bases })
			require.Empty(t, c.status().Upkeep)
			require.Zero(t, c.status().Breaks)
			c.checkAll()
		})
	}
}

func TestTheArchiveStaysBoundedWhileTopicsComeAndGo(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		cfg := Config{Every: 5 * time.Second, Keep: 2 * time.Minute}
		c := startChurn(t, 1, 1, cfg)

		// Twice Keep, the grace period, the wait for a pass, and a base of up to a minute.
		bound := 3*cfg.Keep + cfg.Keep/4 + time.Minute
		began := time.Now()
		c.run(time.Hour, "half an hour", func() bool {
			if time.Since(began) > bound {
				_, err := Find(c.Ctx, c.store, Query{Before: time.Now().Add(-bound)})
				require.ErrorIs(t, err, ErrNoPoint)
				c.find(Query{Before: time.Now().Add(-cfg.Keep)})
			}
			return time.Since(began) > 30*time.Minute
		})
		c.checkAll()
	})
}

func TestTheArchiveCatchesUpWhileTopicsComeAndGo(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := startChurn(t, 1, 2, Config{})
		c.sync()

		c.store.SetFault(bucket.Down)
		began := time.Now()
		c.run(time.Hour, "the outage", func() bool { return time.Since(began) > 90*time.Second })
		for _, t := range c.live {
			c.add(t)
		}

		c.store.SetFault(nil)
		c.run(time.Minute, "the next point", func() bool { return c.status().Point > 1 })
		c.checkAll()
	})
}

func TestDamageIsRepairedWhileTopicsComeAndGo(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c := startChurn(t, 1, 3, Config{Every: 5 * time.Second, Keep: 20 * time.Minute})
		c.run(time.Minute, "two points", func() bool { return c.status().Point > 1 })
		c.store.Change(c.store.Keys("/points/")[0], remove)

		// The archive cannot supply the tenants of its first point, so a base that loses one of those fails.
		c.run(15*time.Minute, "a base", func() bool { return c.bases() > 0 })
		c.sync()
		c.check(c.find(Query{}))
	})
}
