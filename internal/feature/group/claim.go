package group

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/labeled"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A claim is a consumer's side of one grant. It stays in Consumer.mu.claims until a
// heartbeat omits the grant, so that a late response cannot revive it.
type claim struct {
	consumer    *Consumer
	topic       *metastore.Topic
	index       uint32
	member      groupstate.MemberID
	grant       groupstate.Revision
	lifetime    context.Context // ends with the ownership
	endLifetime context.CancelFunc
	handled     *status.Handled
	calls       *problem.Calls // of the handler
	crashes     crashWatch
	source      *ident.Source // of the last record; owned by the poller

	// Guarded by consumer.mu.
	revoking   bool          // delivers nothing more
	lost       bool          // ended without the application's consent
	released   bool          // the coordinator has ended the grant
	busy       bool          // a concurrent Run has records of it in progress
	throttled  bool          // and too many of them
	stalled    bool          // its next record was removed, and it waits to try again
	stream     *fetch.Stream // nil unless fetching
	stopStream context.CancelFunc
	last       storage.Offset // of the last record delivered, or -1
	origin     origin

	committed, processed, delivered ext.Position // in ascending order

	failing, blocked obstacle // a record whose handler fails, and one that was removed
	unlettered       obstacle // one whose dead letter cannot be appended
	uncommitted      obstacle // the first that the application has polled past without a commit
}

func (k *claim) owned() bool { return k.lifetime.Err() == nil }

func (k *claim) pausedLocked() bool { return k.consumer.mu.pausedAll != k.consumer.mu.except[k.name()] }

func (k *claim) partition() ext.Partition {
	return ext.Partition{Incarnation: k.topic.Incarnation, Index: k.index}
}

func (k *claim) name() topic.TopicPartition {
	return topic.TopicPartition{Topic: k.topic.Name, Partition: k.index}
}

func (k *claim) stopFetching() {
	if k.stream != nil {
		k.stopStream()
		k.stream = nil
	}
}

func namesOf(claims []*claim) (names []topic.TopicPartition) {
	for _, k := range claims {
		names = append(names, k.name())
	}
	slices.SortFunc(names, comparePartitions)
	return names
}

func comparePartitions(a, b topic.TopicPartition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

func (c *Consumer) claimsLocked(match func(*claim) bool) (claims []*claim) {
	for _, k := range c.mu.claims {
		if match(k) {
			claims = append(claims, k)
		}
	}
	return claims
}

// adoptLocked makes the claims match an assignment. topics has the metadata of each of
// its topics.
func (c *Consumer) adoptLocked(assignment []groupstate.Topic, topics []metastore.Topic) {
	old := c.mu.claims
	c.mu.claims = make(map[ext.Partition]*claim, len(old))
	c.mu.missing = nil

	for i, t := range assignment {
		for _, s := range t.Slots {
			id := ext.Partition{Incarnation: t.Incarnation, Index: s.Index}
			if uint(s.Index) >= uint(len(topics[i].Partitions)) {
				c.mu.missing = append(c.mu.missing, id)
				continue // deleted, or undone by a forced recovery
			}

			k := old[id]
			if k != nil && k.grant == s.Grant {
				delete(old, id)
			} else if c.mu.leaving {
				continue
			} else {
				at, limit := splitLimit(s.Position)
				k = &claim{
					consumer:  c,
					topic:     &topics[i],
					index:     s.Index,
					member:    s.Owner,
					grant:     s.Grant,
					committed: at,
					processed: at,
					delivered: at,
					origin:    origin{first: at, limit: limit, found: c.mu.search.Found(id)},
					last:      -1,
					calls:     c.newCalls(topics[i].Name),
				}
				k.lifetime, k.endLifetime = context.WithCancel(c.lifetime)

				// Another owner may have got past the records that failed on this node.
				c.service.env.Problems.Passed(problem.RecordFailing, k.subject(s.Position.Offset))

				var release func()
				k.handled, release = c.service.handled.Use(labeled.Key{Topic: k.topic.Name, Name: c.cfg.Group})
				context.AfterFunc(k.lifetime, release)

				// A pause under an earlier grant does not apply to this one.
				if c.cfg.ResumeOnRevoke && !c.mu.pausedAll {
					delete(c.mu.except, k.name())
				}
			}

			// Revoke first, so that a partition that is to go to another member starts no fetch.
			c.mu.claims[id] = k
			if s.Target != s.Owner {
				c.revokeLocked(k)
			}
			c.updateStreamLocked(k)
		}
	}

	// The coordinator has ended the grants of the remaining claims.
	for _, k := range old {
		if k.owned() {
			c.loseLocked(k)
		}
		k.released = true
	}
	c.mu.search = nil
	c.settled.Broadcast()
}

// updateStreamLocked starts or stops fetching, as the state of k requires.
func (c *Consumer) updateStreamLocked(k *claim) {
	if k.revoking || k.throttled || k.stalled || !k.owned() || k.pausedLocked() {
		k.stopFetching()
	} else if k.stream == nil {
		ctx, stop := context.WithCancel(k.lifetime)
		k.stream = k.newStream()
		k.stopStream = stop
		c.fetcher.Start(ctx, k.stream)
	}
}

// revokeLocked begins a handover. It involves the application only if that has
// unfinished records or a callback.
func (c *Consumer) revokeLocked(k *claim) {
	if k.revoking || !k.owned() {
		return
	}

	k.revoking = true
	c.releaseIfIdleLocked(k)
	if !k.owned() {
		return
	}
	c.poller.revoke.set()

	// An application that does not finish must not keep the partition from its next owner.
	timer := time.AfterFunc(c.cfg.RevokeTimeout, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if k.owned() {
			c.loseLocked(k)
		}
	})
	context.AfterFunc(k.lifetime, func() { timer.Stop() })
}

func (c *Consumer) releaseIfIdleLocked(k *claim) {
	if k.revoking && c.cfg.OnRevoke == nil && !k.processed.Before(k.delivered) {
		c.releaseLocked(k)
	}
}

// releaseLocked ends a handover. The committer tells the coordinator.
func (c *Consumer) releaseLocked(k *claim) {
	if k.owned() {
		c.service.revoked.Add(1)
		k.endLifetime()
		k.stopFetching()
		c.committer.urgent.set()
	}
}

// loseLocked ends a claim at once. It is still released if the session survives.
func (c *Consumer) loseLocked(k *claim) {
	if k.owned() {
		c.service.lost.Add(1)
		c.mu.lost[k.name()] = c.mu.lost[k.name()] || k.committed.Before(k.delivered)
		k.endLifetime()
		k.stopFetching()
		c.poller.revoke.set()
		c.committer.urgent.set()
	}
	if !k.lost {
		k.lost = true
		c.settled.Broadcast()
	}
}

// checkLeaseLocked loses all claims if the lease has ended. A timer calls it too, but
// may be late in a process that was suspended.
func (c *Consumer) checkLeaseLocked() {
	if !time.Now().Before(c.mu.lease) {
		for _, k := range c.mu.claims {
			c.loseLocked(k)
		}
	}
}
