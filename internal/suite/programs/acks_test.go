//go:build integration

package programs

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

// acksWorkload produces with the weaker acknowledgement levels. A record may be lost
// until Flush returns, but is never duplicated or reordered.
//
// There are two exceptions, in which the node must count the loss. A clock that jumps by more than
// topic.ProducerExpiry can make a partition forget its producers, and a batch in doubt cannot be
// resent then. And a node that fails on a disk error sends nothing more.
//
// Property: P8
type acksWorkload struct {
	feed
	losses []countedLoss
}

// A countedLoss is the flushed writes of a node that has failed, and how many it counted as lost.
type countedLoss struct {
	writes  []*write
	counted int
}

func newAcksWorkload(r *trial) workload { return &acksWorkload{feed: feed{trial: r, topic: "clicks"}} }

func (a *acksWorkload) topics() []workloadTopic {
	return []workloadTopic{{a.topic, stele.TopicConfig{Partitions: 2}}}
}

func (a *acksWorkload) write(c *client) {
	// AcksNone gives up on a record after CallTimeout, which is longer than this.
	const prompt = 3 * time.Second
	acks := drawFrom(c.rng, stele.AcksLeader, stele.AcksNone)
	c.withProducer(stele.ProducerConfig{Acks: acks}, func(producer *stele.Producer) {
		for c.think(writeEvery) {
			var unflushed []*write
			lost := func() uint64 { return c.node.Internals().Parts.Topics.Stats().Lost }
			before := lost()
			for range 1 + c.rng.IntN(4) {
				if w, err := a.produce(c, producer); err == nil {
					a.conclude(w, possible)
					unflushed = append(unflushed, w)
				}
			}
			flushed := c.effectOf(c.call(func(ctx context.Context) error {
				// This outcome reports a loss, which must not excuse the records from the checks below.
				if err := producer.Flush(ctx); stele.OutcomeOf(err) != stele.OutcomeUnknown {
					return err
				}
				return nil
			})) == happened
			if a.p.clocks.pastExpiry.Load() && lost() != before {
				continue
			}
			durable := slices.DeleteFunc(unflushed, func(w *write) bool {
				return !flushed || acks == stele.AcksNone && time.Since(w.sent) >= prompt
			})
			if counted := int(lost() - before); counted > 0 && c.failedOnDiskError() {
				a.record(func() { a.losses = append(a.losses, countedLoss{durable, counted}) })
				continue
			}
			for _, w := range durable {
				a.conclude(w, happened)
				a.completed.Add(1)
			}
		}
	})
}

func (a *acksWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, a.topic)
	if err != nil {
		return err
	}
	return a.inspect(func() error {
		for _, l := range a.losses {
			missing := slices.DeleteFunc(slices.Clone(l.writes), func(w *write) bool { return slices.Contains(logs[0][w.partition], w.value) })
			if len(missing) > l.counted {
				return fmt.Errorf("lost writes %v, of which their node counted %d", missing, l.counted)
			}
		}
		return checkWrites(a.writes, logs[0])
	})
}

// acksWorkload returns the running workload of that type, or nil.
func (p *program) acksWorkload() *acksWorkload {
	for _, r := range p.running() {
		if a, ok := r.workload.(*acksWorkload); ok {
			return a
		}
	}
	return nil
}

// probeAcks gives each member's journal syncs another delay, and checks where records
// are durable at the moment of their acknowledgement.
//
// Property: P8
func (p *program) probeAcks() {
	a := p.acksWorkload()
	if a == nil || !p.settles() {
		return
	}
	members := p.members(p.any)
	for k, rank := range p.rng.Perm(len(members)) {
		fs := p.c.Member(members[k]).FS
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				time.Sleep(time.Duration(1+rank) * 15 * time.Millisecond)
			}
			return nil
		})
		defer fs.SetHook(nil)
	}
	for _, acks := range []stele.Acks{stele.AcksLeader, stele.AcksLeader, stele.AcksQuorum} {
		c := a.newClient(a.life, pick(p.rng, members))
		c.withProducer(stele.ProducerConfig{Acks: acks}, func(producer *stele.Producer) {
			for range 2 {
				a.probe(c, producer, acks)
			}
		})
	}
}

// probe writes one record. It runs on the test's goroutine.
func (a *acksWorkload) probe(c *client, producer *stele.Producer, acks stele.Acks) {
	p, before := a.p, a.p.leaders(a.topic)
	w, err := a.produce(c, producer)
	if err != nil {
		return
	}
	durable := p.members(func(i int) bool { return survivesPowerLoss(p.c.Member(i).FS, a.topic, w.value) })
	leader := before[w.partition]
	if acks == stele.AcksLeader {
		a.conclude(w, possible)
	}
	ok := len(durable) > leader.voters/2 || acks == stele.AcksLeader && slices.Contains(durable, leader.member)
	if leader.term == 0 || leader != p.leaders(a.topic)[w.partition] {
		ok = len(durable) > 0
	}
	if !ok {
		p.c.T.Errorf("seed %d: %v was acknowledged (%v) while durable on members %v; the leader is %+v", p.seed, *w, acks, durable, leader)
	}
}

type partitionLeader struct {
	member, voters int
	term           storage.Term
}

// leaders returns the newest leader of each partition of a topic.
func (p *program) leaders(topic string) map[uint32]partitionLeader {
	all := map[uint32]partitionLeader{}
	for _, i := range p.members(p.runs) {
		for _, s := range p.c.Node(i).Status().Partitions {
			if s.Topic == topic && s.Role.IsLeader() && s.Term > all[s.Partition].term {
				all[s.Partition] = partitionLeader{i, len(p.c.Conf(s.Group).Voters), s.Term}
			}
		}
	}
	return all
}

// survivesPowerLoss reports whether the synced part of a disk has a value of a topic.
func survivesPowerLoss(fs *simfs.FS, topic, value string) bool {
	o, err := storage.ReadOffline(fs.Image(simfs.Strict), testcluster.Dir)
	if err != nil {
		return false
	}
	for _, r := range o.Replicas {
		if !strings.Contains(r.Dir, topic+"@") {
			continue
		}
		if slices.ContainsFunc(r.Tail, func(e storage.Entry) bool { return bytes.Contains(e.Data, []byte(value)) }) {
			return true
		}
		for f, err := range o.Frames(r.Replica) {
			if err == nil && bytes.Contains(f.Payload, []byte(value)) {
				return true
			}
		}
	}
	return false
}
