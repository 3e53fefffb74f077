package group

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Home returns the coordinator partition and the name of c's consumer group. If c is nil, name
// selects the coordinator partition.
func (s *Service) Home(ctx context.Context, c *Consumer, name string) (home ext.Partition, group string, err error) {
	switch err := consume.CheckName("TransactorConfig.Name", name); {
	case err != nil:
		return home, "", err
	case c == nil:
		client, err := s.client(ctx, name, true)
		return client.to, "", err
	case c.service != s:
		return home, "", invalid.Field("TransactorConfig.Consumer", "from elsewhere", "a consumer of this node")
	case c.cfg.AutoCommit:
		return home, "", invalid.Field("ConsumerConfig.AutoCommit", true, "false, because transactions commit the offsets")
	case c.cfg.Concurrency > 1:
		return home, "", invalid.Field("ConsumerConfig.Concurrency", c.cfg.Concurrency, "1, because a transaction takes its records in order")
	case c.cfg.retries():
		return home, "", invalid.Field("ConsumerConfig.RetryDelay", c.cfg.RetryDelay,
			"0, and no MaxAttempts or DeadLetter, because only Consumer.Run retries")
	}
	return c.client.to, c.cfg.Group, interrupted(ctx, c.lifetime)
}

// An Input is the records that one transaction consumed.
type Input struct {
	c     *Consumer
	spans map[*claim]*span
}

// A span is a run of records that were delivered one after another.
type span struct {
	previous storage.Offset // see consume.Delivery.Previous
	from, to ext.Position
}

func outOfOrder(k *claim, offset storage.Offset) error {
	return invalid.Field("consumed record", fmt.Sprintf("%v at offset %d", k.name(), offset), "every delivered record once, in order")
}

// NewInput returns an empty Input for a transaction that consumes from c.
func (c *Consumer) NewInput() *Input { return &Input{c, map[*claim]*span{}} }

// Add adds a record, which must follow the last one of its partition.
func (in *Input) Add(r *Record) error {
	if claimOf(r) == nil || claimOf(r).consumer != in.c {
		return invalid.Field("consumed record", "from elsewhere", "a record of the transactor's consumer")
	}
	switch s := in.spans[claimOf(r)]; {
	case s == nil:
		from := deliveryOf(r).After
		from.Offset--
		in.spans[claimOf(r)] = &span{deliveryOf(r).Previous, from, deliveryOf(r).After}
	case deliveryOf(r).Previous == s.to.Offset-1 && s.to.Before(deliveryOf(r).After):
		s.to = deliveryOf(r).After
	default:
		return outOfOrder(claimOf(r), r.Offset)
	}
	return nil
}

// Ranges returns what to commit, unless that would skip or repeat a record or a
// partition was revoked.
func (in *Input) Ranges() (ranges []groupstate.Range, err error) {
	in.c.mu.Lock()
	defer in.c.mu.Unlock()
	in.c.checkLeaseLocked()
	for k, s := range in.spans {
		if !k.owned() {
			return nil, raftlog.Refused(revoked(k.name()))
		}

		// Offsets may have holes, so only the consumer can tell that a record is skipped.
		needed := s.from
		needed.Offset = s.previous + 1
		if s.from.Before(k.processed) || (s.previous >= 0 && k.processed.Before(needed)) {
			return nil, outOfOrder(k, s.from.Offset)
		}

		ranges = append(ranges, groupstate.Range{
			Partition: k.partition(),
			Member:    k.member,
			Grant:     k.grant,
			From:      s.from,
			To:        k.stored(s.to),
		})
	}
	return ranges, nil
}

// Committed tells the consumer that the ranges are stored.
func (in *Input) Committed() {
	c := in.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for k, s := range in.spans {
		if k.processed.Before(s.to) {
			k.committed = s.to
			k.processed = s.to
			k.endPassedLocked()
		}

		if k.delivered.Before(s.to) { // rewound since the records were delivered
			c.redeliverLocked(k)
		} else if k.last == s.to.Offset-1 {
			c.markLocked(k, k.delivered) // include the hole that follows
		}
		c.releaseIfIdleLocked(k)
	}
	c.settled.Broadcast()
}

// Rewind makes the consumer deliver all uncommitted records again.
func (in *Input) Rewind() {
	c := in.c
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.mu.claims {
		if k.owned() && k.processed.Before(k.delivered) {
			c.redeliverLocked(k)
			c.releaseIfIdleLocked(k)
		}
	}
}

// Abandon gives up the partitions, so that their offsets are read anew.
func (in *Input) Abandon() {
	in.c.mu.Lock()
	defer in.c.mu.Unlock()
	for k := range in.spans {
		in.c.loseLocked(k)
	}
}

// redeliverLocked continues k at its first unprocessed record.
func (c *Consumer) redeliverLocked(k *claim) {
	k.delivered = k.processed
	k.last = -1
	k.stopFetching()
	c.updateStreamLocked(k)
}
