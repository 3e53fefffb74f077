//go:build integration

package programs

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
)

const leaseTTL = 5 * time.Second

func openLeases(ctx context.Context, n *stele.Node) (*lease.Set, error) {
	return lease.Open(ctx, n, "app", lease.Config{})
}

// leaseWorkload has all nodes compete for one lease. Each new holder checks that the last
// one had a lower token, and has been told to stop unless its lease was broken by force.
type leaseWorkload struct {
	*trial
	last   *lease.Lease
	forced lease.Token // of the last lease that may have been broken by force
}

func newLeaseWorkload(r *trial) workload { return &leaseWorkload{trial: r} }

func (w *leaseWorkload) topics() []workloadTopic { return []workloadTopic{{leaseTopic, machineConfig}} }

func (w *leaseWorkload) prepare(ctx context.Context, n *stele.Node) error {
	_, err := openLeases(ctx, n)
	return err
}

func (w *leaseWorkload) write(c *client) {
	var set *lease.Set
	if !c.open(func(ctx context.Context) (err error) { set, err = openLeases(ctx, c.node); return err }) {
		return
	}
	for c.think(writeEvery) {
		var l *lease.Lease
		if c.call(func(ctx context.Context) (err error) {
			l, err = set.Acquire(ctx, "singleton", lease.Options{TTL: leaseTTL})
			return err
		}) != nil {
			continue
		}
		if c.effectOf(nil) == happened {
			w.record(func() { w.takeOver(c, l) })
		}
		if c.rng.IntN(3) == 0 {
			w.watchAndBreak(c, set, l.Token())
		}
		c.sleep(drawFrom(c.rng, time.Second, 3*leaseTTL))
		_ = c.call(l.Release)
	}
}

func (w *leaseWorkload) watchAndBreak(c *client, set *lease.Set, token lease.Token) {
	opts := lease.BreakOptions{Token: token, Force: c.rng.IntN(2) == 0}
	if opts.Force {
		w.record(func() { w.forced = max(w.forced, token) })
	}
	_ = c.call(func(ctx context.Context) error {
		for h, err := range set.Watch(ctx, "singleton") {
			if err == nil && h.Token != 0 && h.Token < token && c.effectOf(nil) == happened {
				w.p.c.T.Errorf("seed %d: %s has had token %d, and watches token %d", w.p.seed, c.id, token, h.Token)
			}
			if err == nil {
				_, err = set.Break(ctx, "singleton", opts)
			}
			return ignore(err, lease.ErrNotHeld)
		}
		return nil
	})
}

func (w *leaseWorkload) takeOver(c *client, l *lease.Lease) {
	if w.last != nil && (w.last.Context().Err() == nil && w.last.Token() != w.forced || w.last.Token() >= l.Token()) {
		w.p.c.T.Errorf("seed %d: %s has token %d beside token %d, whose context has the error %v",
			w.p.seed, c.id, l.Token(), w.last.Token(), w.last.Context().Err())
	}
	w.last = l
	w.completed.Add(1)
}

func (w *leaseWorkload) consume(*client) {}

// check requires the lease to become free.
func (w *leaseWorkload) check(ctx context.Context, n *stele.Node) error {
	set, err := openLeases(ctx, n)
	if err != nil {
		return err
	}
	l, err := set.TryAcquire(ctx, "singleton", lease.Options{})
	if err != nil {
		return err
	}
	return l.Release(ctx)
}

// probeLease passes a lease from one node to another.
func (r *round) probeLease() {
	name, nodes := r.app.newValue("lease"), []int{r.caller(), r.caller()}
	r.wg.Go(func() {
		var last lease.Token
		for _, i := range nodes {
			r.expect(r.usesMachine(i, leaseTopic), leaseTTL, fmt.Sprintf("node %d holds %s", i, name), func(ctx context.Context) error {
				set, err := openLeases(ctx, r.c.Node(i))
				if err != nil {
					return err
				}
				return set.Run(ctx, name, lease.Options{TTL: leaseTTL}, func(_ context.Context, token lease.Token) error {
					if token <= last {
						r.fail(r.name, "token %d follows %d", token, last)
					}
					last = token
					return nil
				})
			})
		}
	})
}
