//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

// archiveWorkload archives the whole cluster from every node, to a store that fails, stalls and loses
// responses. It runs in every program, and its topics are never re-created. Each node writes values to two
// topics in transactions.
type archiveWorkload struct {
	feed
	store   *keepingStore
	healed  atomic.Bool
	acked   map[*write]time.Time
	created map[string]time.Time // when the store first had each object
}

// programArchive gives a program several bases and deletions, and ends the hold during its longer faults.
var programArchive = archive.Config{Keep: 2 * time.Minute, MaxHold: time.Minute}

// A keepingStore copies its objects to a store that deletes nothing.
type keepingStore struct {
	*bucket.Memory
	kept    bucket.Memory
	created func(key string)
}

// copyObject is called when the store may have gained an object.
func (s *keepingStore) copyObject(key string) {
	s.Change(key, func(data []byte) []byte {
		if data != nil && s.kept.Create(context.Background(), key, data) == nil {
			s.created(key)
		}
		return data
	})
}

func (p *program) startArchive() {
	r := &trial{p: p, name: "archive", stage: trialCreating}
	x := &archiveWorkload{feed: feed{trial: r, topic: "archived-debits"}, acked: map[*write]time.Time{}, created: map[string]time.Time{}}
	x.store = &keepingStore{Memory: new(bucket.Memory), created: func(key string) { x.record(func() { x.created[key] = time.Now() }) }}
	x.store.SetFault(x.fault(rand.New(rand.NewPCG(p.seed, math.MaxUint64-2))))
	r.workload, p.archive = x, x
	r.reopen()
	p.await(time.Minute, "archiving starts", func() string {
		if err := r.advance(p.c.Node(0)); err != nil {
			return err.Error()
		}
		return ""
	})
}

// fault returns the store's behavior. It is also down for 40 s of every 5 minutes.
func (x *archiveWorkload) fault(rng *rand.Rand) bucket.Fault {
	var mu sync.Mutex
	began := time.Now()
	return func(ctx context.Context, r bucket.Request, request func() error) error {
		do := func() error { defer x.store.copyObject(r.Key); return request() }
		mu.Lock()
		kind, delay := rng.IntN(20), time.Duration(rng.Int64N(int64(45*time.Second)))
		mu.Unlock()
		switch {
		case x.healed.Load():
		case kind == 0, (time.Since(began)+4*time.Minute)%(5*time.Minute) < 40*time.Second:
			return bucket.ErrDown
		case kind == 1:
			_ = do()
			return bucket.ErrDown
		case kind == 2: // it takes effect even if its caller has given up or died
			testcluster.SleepIn(x.life, delay)
		}
		return do()
	}
}

func (x *archiveWorkload) topics() []workloadTopic {
	return []workloadTopic{{x.topic, stele.TopicConfig{Partitions: 2}}, {name: "archived-credits"}}
}

func (x *archiveWorkload) consume(c *client) {
	var a *archive.Archiver
	if c.open(func(ctx context.Context) (err error) {
		a, err = archive.Start(ctx, c.node, x.store, programArchive)
		return err
	}) {
		defer a.Close()
		for c.sleep(10 * time.Second) {
		}
	}
}

func (x *archiveWorkload) write(c *client) {
	var t *stele.Transactor
	for c.think(2 * writeEvery) {
		if t == nil && c.call(func(ctx context.Context) (err error) {
			t, err = c.node.NewTransactor(ctx, stele.TransactorConfig{})
			return err
		}) != nil {
			continue
		}
		w, tx := x.begin(c, c.unique(), c.partition(x.topic)), t.Begin()
		effect := excluded
		if c.call(func(ctx context.Context) error {
			return errors.Join(tx.ProduceTo(ctx, x.topic, w.partition, w.asRecord()), tx.Produce(ctx, "archived-credits", w.asRecord()))
		}) == nil {
			effect = c.effectOf(c.call(tx.Commit, stele.ErrTransactorFenced))
		}
		tx.Abort()
		x.conclude(w, effect)
		if effect == happened {
			x.record(func() { x.acked[w] = time.Now() })
		} else {
			_ = c.call(t.Close)
			t = nil
		}
	}
	if t != nil {
		_ = c.call(t.Close)
	}
}

// check verifies the store once it has everything.
func (x *archiveWorkload) check(ctx context.Context, n *stele.Node) error {
	if err := archive.Sync(ctx, n); err != nil {
		return err
	}
	_, _, err := archive.Verify(ctx, x.store, "")
	return err
}

// checkArchive restores the last point and a random one into new clusters.
func (p *program) checkArchive() {
	x, t := p.archive, p.c.T
	x.stopWriting()
	x.writers.Wait()
	x.healed.Store(true)
	p.insist("the archive is complete", x.check)
	x.end()
	p.archive = nil
	p.insist("archiving ends", archive.Disable)

	var points []archive.Point
	for point, err := range archive.Points(t.Context(), &x.store.kept, "") {
		require.NoError(t, err, "seed %d", p.seed)
		points = append(points, point)
	}
	t.Logf("archive: %d points, %d bases, %d deletions", len(points), len(x.store.kept.Keys("/bases/")), x.store.Requests("delete"))
	require.NoError(t, x.checkPoint(x.store, points[0], time.Now()), "seed %d: the last point", p.seed)
	point := drawFrom(rand.New(rand.NewPCG(p.seed, math.MaxUint64-3)), points...)
	require.NoError(t, x.checkPoint(&x.store.kept, point, x.complete(point)), "seed %d: point %d", p.seed, point.Number)
}

// complete returns the true time before which a point must have everything.
func (x *archiveWorkload) complete(point archive.Point) time.Time {
	if x.p.clocks.largest == 0 {
		return point.Time.Add(-100 * time.Millisecond) // the cluster's time errs on the late side
	}
	return x.created[fmt.Sprintf("%s/points/%020d", point.History, point.Number-1)] // its cut began later
}

func (x *archiveWorkload) checkPoint(store archive.Store, point archive.Point, complete time.Time) error {
	c := testcluster.New(testcluster.Options{Nodes: 1, Seed: x.p.seed, NoMetadataHashes: true})
	c.T = x.p.c.T
	c.StartAll()
	defer c.Kill(0)
	ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Minute)
	defer cancel()
	if _, err := archive.Restore(ctx, c.Node(0), store, point, backup.RestoreConfig{Replicas: 1}); err != nil {
		return err
	}
	if len(x.acked) == 0 {
		return errors.New("no transaction was acknowledged")
	}
	var writes []*write
	for _, w := range x.writes {
		at, acked := x.acked[w]
		writes = append(writes, new(*w))
		if acked && !at.Before(complete) {
			writes[len(writes)-1].effect = possible
		}
	}
	logs, err := readLogs(ctx, c.Node(0), x.topic, "archived-credits")
	if err != nil {
		return err
	}
	return errors.Join(checkTransactions(writes, nil, logs[0], logs[1]), x.p.checkRestored(ctx, c.Node(0), complete))
}

// A restorable is a workload that can go on in a restored cluster.
type restorable interface {
	preparedAt() time.Time
	// checkRestored checks a point that is complete up to a time.
	checkRestored(ctx context.Context, n *stele.Node, complete time.Time) error
}

func (p *program) checkRestored(ctx context.Context, n *stele.Node, complete time.Time) (err error) {
	for _, r := range p.trials {
		// An earlier point could have the workload's predecessor.
		if w, ok := r.workload.(restorable); ok && (!r.successor || complete.After(w.preparedAt())) {
			err = errors.Join(err, w.checkRestored(ctx, n, complete))
		}
	}
	return err
}
