package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Deletion has three steps. See undelete.go for the grace period that may precede them.
//
//	active -> deleting   in the metadata; irreversible. Nodes stop reads and writes.
//	seal                 in each partition's log; no later entry appends records.
//	deleting -> deleted  in the metadata; the name is free. Nodes detach the replicas
//	                     and move their directories to quarantine.
//
// The seal keeps a leader with stale metadata from acknowledging a record after DeleteTopic has
// returned. See delete_offline.go for partitions that cannot commit it.

// A deleter deletes and undeletes topics, and finishes the operations that their callers abandoned.
type deleter struct {
	cfg      *Config
	lifetime context.Context
	m        *Manager // looks up topics and reaches their leaders
}

// DeleteTopic deletes a topic. Once it returns nil, this incarnation of the topic acknowledges
// no more records and the name is free. It may be repeated after an error.
//
// With a grace period (WithGrace or Config.DeleteGrace), the topic keeps its name and data
// until the period ends, and UndeleteTopic can restore it. It acknowledges no records
// meanwhile. Deleting it again with a grace period keeps it until the later deadline; deleting
// it without one takes effect at once.
//
// It returns metastore.ErrTopicNotFound only after a linearizable read. With a grace period it
// may also return *metastore.InvalidError, metastore.ErrTopicDeleting, or a Retry error while this
// node cannot learn the cluster's time. If ctx ends or a partition has no quorum, the outcome is
// unknown, and a deletion that has begun finishes in the background.
//
// A partition needs no quorum if it lacks one only because dead members were replaced or are
// decommissioned with force. Such a member may still acknowledge records if it is only cut off.
func (m *Manager) DeleteTopic(ctx context.Context, name string, opts ...DeleteOption) error {
	ctx, end := m.trace.Begin(ctx, request.Operation{Name: OpDeleteTopic, Topic: name, Partition: -1})
	err := m.deleter.deleteTopic(ctx, name, opts)
	end(err)
	return err
}

func (d *deleter) deleteTopic(ctx context.Context, name string, opts []DeleteOption) error {
	ctx, cancel, err := d.m.whileOpen(ctx)
	defer cancel()

	var t metastore.Topic
	if err == nil {
		// Stale metadata could name an earlier incarnation. Deleting that would succeed without
		// freeing the name.
		t, err = d.m.findNow(ctx, name)
	}
	if staged, ok := d.cfg.Meta.StagedTopic(name); ok && staged.Name == name && errors.Is(err, metastore.ErrTopicNotFound) {
		return request.Explain(ctx, stager{d.m}.Discard(ctx, staged.Incarnation), "delete the unfinished restore of %q", name)
	}
	if err != nil {
		return request.Explain(ctx, err, "delete %q", name)
	}

	return d.deleteIncarnation(ctx, t, opts...)
}

func (h brokerHost) Delete(ctx context.Context, t metastore.Topic) error {
	ctx, end := h.m.trace.Begin(ctx, request.Operation{Name: OpDeleteTopic, Topic: t.Name, Partition: -1})
	ctx, cancel, err := h.m.whileOpen(ctx)
	defer cancel()
	if err == nil {
		err = h.m.deleter.deleteIncarnation(ctx, t)
	}
	end(err)
	return err
}

// deleteIncarnation deletes t, and never a later topic of the same name.
func (d *deleter) deleteIncarnation(ctx context.Context, t metastore.Topic, opts ...DeleteOption) error {
	grace, err := d.graceOf(ctx, opts...)
	if err != nil {
		return request.Explain(ctx, err, "delete %q", t.Name)
	}

	d.m.saveBefore(ctx, &t, true)

	if grace != 0 {
		return d.retireTopic(ctx, &t, grace)
	}

	if t.State != metastore.TopicDeleting {
		if err := d.cfg.Meta.SetTopicDeleting(ctx, t.Incarnation); err != nil {
			return request.Explain(ctx, err, "delete %q", t.Name)
		}
	}
	if err := d.finishDelete(ctx, &t); err != nil {
		return raftlog.Unknown(wire.WithoutOutcome(request.Explain(ctx, err, "delete %q (continues in the background)", t.Name)))
	}
	return nil
}

// finishDelete seals all partitions and frees the name. Several nodes may run it concurrently.
func (d *deleter) finishDelete(ctx context.Context, t *metastore.Topic) error {
	// Partitions may have been added between reading t and the start of the deletion.
	if err := d.cfg.Meta.Session(ctx); err != nil {
		return err
	}
	final, err := d.cfg.Meta.TopicByIncarnation(t.Incarnation)
	if err != nil {
		return err
	}

	err = eachPartition(&final, func(a address, p metastore.Partition) error { return d.seal(ctx, t.Name, a, p) })
	if err != nil {
		return err
	}
	return d.cfg.Meta.SetTopicDeleted(ctx, t.Incarnation)
}

// seal seals a partition through its leader, retrying until ctx ends. Sealing is idempotent. A
// partition that lost all replicas in a forced recovery needs no seal.
func (d *deleter) seal(ctx context.Context, name string, a address, p metastore.Partition) error {
	return d.persist(ctx, "seal "+name, p, func() error {
		if len(d.m.current(a, p).Replicas) == 0 {
			return nil
		}
		if err := d.trySeal(ctx, a, p); !errors.Is(err, ErrTopicDeleted) && d.m.alive(a.Incarnation) {
			return err
		}
		return nil // perhaps another node has finished the deletion
	})
}

// persist repeats an idempotent request to a partition until it succeeds or ctx ends.
func (d *deleter) persist(ctx context.Context, what string, p metastore.Partition, attempt func() error) error {
	if err := (request.Retrier{Again: request.Always, Life: d.m.lifetime}).Do(ctx, attempt); err != nil {
		return raftlog.Unknown(fmt.Errorf("%s/%d: %w", what, p.Index, err))
	}
	return nil
}

func (d *deleter) trySeal(ctx context.Context, a address, p metastore.Partition) error {
	return d.closeForDeletion(ctx, a, p, wire.MethodSeal, nil, func(r *replica) error { return extHost{d.m}.seal(ctx, r) })
}

func (d *deleter) serveSeal(ctx context.Context, r *replica, _ byte, _ []byte) ([]byte, error) {
	if err := (extHost{d.m}).seal(ctx, r); err != nil {
		return nil, err
	}
	return wire.ResponseHead(0), nil
}

// callLeader makes one attempt to run an operation on a partition's leader, local or remote.
func (m *Manager) callLeader(
	ctx context.Context,
	a address,
	p metastore.Partition,
	method string,
	body []byte,
	here func(*replica) error,
) error {
	to := m.leaderOf(a, p)
	switch {
	case to.local != nil:
		return here(to.local)
	case to.node == 0:
		return raftlog.Retry(&raftlog.NotLeaderError{Group: p.Group})
	}

	response, err := m.call(ctx, to.node, method, append(a.Append(nil, 0), body...), 0)
	if err == nil {
		_, err = request.DecodeResponse(response)
	}
	m.noteRoute(a, p, to.node, err)
	return err
}

const (
	finishEvery  = 2 * time.Second
	finishTry    = 10 * time.Second
	finishRarely = time.Minute      // longest pause between attempts for one topic
	finishAtOnce = 16               // topics
	graceEvery   = 10 * time.Second // how often grace periods are checked
)

// run completes deletions whose caller gave up or whose node died, once they have been
// pending for finishEvery. It also deletes the hidden parts of deleted topics. Every node runs it.
func (d *deleter) run() {
	seen := map[unfinished]*retry{}
	pending := map[raftlog.Incarnation]metastore.Topic{}
	hidden := hiddenParts{}
	var cursor metastore.TopicCursor

	clock.Loop(d.lifetime, d.cfg.Meta.CaughtUp(), func() clock.Wake {
		_, changed := d.cfg.Meta.Watch()
		changes, _ := d.cfg.Meta.TopicChanges(&cursor)
		for _, c := range changes {
			delete(pending, c.Incarnation)
			if c.New != nil && c.New.State != metastore.TopicActive {
				pending[c.Incarnation] = *c.New
			}
		}
		for _, t := range hidden.update(d.cfg.Meta, changes) {
			pending[t.Incarnation] = t
		}

		switch waiting, grace := d.finishDue(pending, seen); {
		case waiting:
			return clock.Wake{After: finishEvery}
		case grace:
			return clock.Wake{After: graceEvery, On: changed}
		}
		return clock.Wake{On: changed}
	})
}

// finishDue concurrently retries the topics that are due, with backoff per topic. It reports
// whether any is unfinished, and whether any is in its grace period.
func (d *deleter) finishDue(pending map[raftlog.Incarnation]metastore.Topic, seen map[unfinished]*retry) (waiting, grace bool) {
	now := time.Now()
	deleting := map[unfinished]bool{}

	var group sync.WaitGroup
	slots := make(chan struct{}, finishAtOnce)
	for _, t := range pending {
		if t.State == metastore.TopicRetired && !d.graceOver(&t) {
			grace = true
			continue
		}

		key := unfinished{t.Incarnation, t.State}
		deleting[key] = true
		due := seen[key]
		if due == nil {
			due = &retry{pause: finishEvery, at: now.Add(finishEvery)}
			seen[key] = due
		}
		if now.Before(due.at) {
			continue
		}

		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			d.tryFinish(&t)
			due.pause = backoff.Next(due.pause, finishEvery, finishRarely)
			due.at = time.Now().Add(due.pause)
		})
	}
	group.Wait()

	for i := range seen {
		if !deleting[i] {
			delete(seen, i)
		}
	}
	return len(deleting) > 0, grace
}
