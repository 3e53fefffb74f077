//go:build integration

package programs

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/lease"
)

const (
	// silenceKnownAfter is how long callers may pay for a silent node or a broken link.
	silenceKnownAfter = 10 * time.Second
	// impatience is the deadline of a call that takes a few round trips.
	impatience = 500 * time.Millisecond
	// leaderKnownAfter is how long a replica that was cut off may not know its leader: the longest election timeout.
	// Even the next heartbeat takes longer than impatience.
	leaderKnownAfter = 2 * slowElectionTicks * slowTick
)

// An impatientCaller makes each call once, with a short deadline.
type impatientCaller struct {
	*round
	who  string
	node *stele.Node
	uses func(...stele.TopicPartition) promise
}

// probeImpatient has a member, the long-lived client and a new client make short calls. Nothing
// is promised to them while a disk is bad.
func (r *round) probeImpatient() {
	if len(r.before.badDisk) > 0 {
		return
	}
	rng, i := rand.New(rand.NewPCG(r.seed, uint64(r.age)+1)), r.caller()
	orders := r.partitionsOf("orders")
	rng.Shuffle(len(orders), func(i, j int) { orders[i], orders[j] = orders[j], orders[i] })
	member := impatientCaller{r, fmt.Sprint("node ", i), r.c.Node(i), func(all ...stele.TopicPartition) promise { return uses(i, all...) }}
	old := impatientCaller{r, "the client", r.client, clientUses}
	fresh := impatientCaller{r, "a new client", nil, clientUses}
	var addrs []string
	own := r.app.newValue("impatient") + ":0"
	for i := range r.founders {
		addrs = append(addrs, r.c.Member(i).Addr)
		if slices.Contains(r.before.down, i) {
			r.c.Net.Cut(own, addrs[i])
		}
	}
	for k, c := range []impatientCaller{member, old, fresh} {
		r.wg.Go(func() {
			if r.faulty() {
				time.Sleep(silenceKnownAfter - r.age)
			}
			time.Sleep(time.Until(r.relinkedAt.Add(leaderKnownAfter)))

			if c.node == nil {
				if !c.call("connects", nil, func(ctx context.Context) (err error) {
					c.node, err = r.connect(ctx, own, addrs)
					return err
				}) {
					return
				}
				defer c.node.Abort()
			}
			c.useTopics(orders[2*k : 2*k+2])
			c.useStores()
			c.useCoordinators()
		})
	}
}

// faulty reports whether a node or a link is broken.
func (r *round) faulty() bool {
	o := r.before
	return len(o.cuts)+len(o.undialable) > 0 || slices.ContainsFunc(o.down, func(i int) bool { return i < r.founders })
}

// clientUses is the promise for a client's operation on the metadata and some partitions.
func clientUses(partitions ...stele.TopicPartition) promise {
	return func(o *oracle) bool {
		return o.available(o.metadata) && every(partitions, func(tp stele.TopicPartition) bool { return o.available(o.partitions[tp]) })
	}
}

// call runs op once if it is promised, and reports whether it succeeded. A partition that has just
// regained its quorum needs an election first, and gets as long as a silent node does.
func (c impatientCaller) call(what string, needs []stele.TopicPartition, op func(context.Context) error) bool {
	if !c.uses(needs...)(c.before) {
		return false
	}
	if slices.ContainsFunc(needs, func(tp stele.TopicPartition) bool { return slices.Contains(c.regained, tp) }) {
		time.Sleep(silenceKnownAfter - time.Since(c.regainedAt))
	}
	c.mu.Lock()
	c.promised[c.name]++
	c.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), impatience)
	defer cancel()
	err := op(ctx)
	if err != nil {
		c.fail(c.name, "%s %s %v: %v", c.who, what, needs, err)
	}
	return err == nil
}

func (c impatientCaller) useTopics(partitions []stele.TopicPartition) {
	c.call("lists the topics", nil, func(ctx context.Context) error { _, err := c.node.ListTopics(ctx); return err })
	c.call("gets the offsets of", c.partitionsOf("events"), func(ctx context.Context) error { _, err := c.node.Offsets(ctx, "events"); return err })
	for _, tp := range partitions {
		value, needs := c.app.newValue(plainValue), []stele.TopicPartition{tp}
		if !c.call("writes", needs, func(ctx context.Context) error {
			producer, err := c.node.NewProducer(stele.ProducerConfig{})
			if err != nil {
				return err
			}
			defer producer.Close(ctx)
			_, err = producer.ProduceTo(ctx, tp.Topic, tp.Partition, stele.Record{Value: []byte(value)})
			return err
		}) {
			continue
		}
		c.app.acknowledge(tp.Topic, value)
		if uses(c.follower, tp)(c.before) {
			c.call("waits for the long poll of", needs, func(ctx context.Context) error { return c.app.await(ctx, value) })
		}
		c.call("reads", needs, func(ctx context.Context) error { return readUntil(ctx, c.node, tp, value) })
	}
}

func (c impatientCaller) useStores() {
	var store *kv.Store
	key, needs := c.app.newValue(plainValue), c.partitionsOf(kvTopic)
	_ = c.call("opens", needs, func(ctx context.Context) (err error) { store, err = openKV(ctx, c.node); return err }) &&
		c.call("gets from", needs, func(ctx context.Context) error { _, err := store.Get(ctx, key); return ignore(err, kv.ErrNotFound) }) &&
		c.call("puts into", needs, func(ctx context.Context) error { _, err := store.Put(ctx, key, nil); return err })
	c.call("takes a lease of", c.partitionsOf(leaseTopic), func(ctx context.Context) error {
		set, err := openLeases(ctx, c.node)
		if err != nil {
			return err
		}
		l, err := set.TryAcquire(ctx, key, lease.Options{})
		if err != nil {
			return err
		}
		return l.Release(ctx)
	})
}

func (c impatientCaller) useCoordinators() {
	c.call("describes the queue of", c.partitionsOf("tasks"), func(ctx context.Context) error {
		q, err := c.node.OpenQueue(ctx, "tasks", "workers")
		if err == nil {
			_, err = q.Status(ctx)
		}
		return err
	})
	name := c.app.newValue("impatient")
	c.call("opens a transactor on", []stele.TopicPartition{coordinatorOf(name)}, func(ctx context.Context) error {
		t, err := c.node.NewTransactor(ctx, stele.TransactorConfig{Name: name})
		if err == nil {
			_ = testcluster.Persist(time.Second, t.Close)
		}
		return err
	})
}
