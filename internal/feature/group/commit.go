package group

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A committer is the state of the goroutine that sends all commits and releases, one
// request at a time.
type committer struct {
	dirty   flag // send within CommitInterval
	urgent  flag // send now
	sending bool // guarded by Consumer.mu
}

// Commit implements stele.Consumer.Commit.
func (c *Consumer) Commit(ctx context.Context) error {
	return c.commit(ctx, func(want map[*claim]ext.Position) (err error) {
		for _, k := range c.mu.claims {
			// During Run, a delivered record may still be in its handler.
			if k.owned() && !c.mu.inRun {
				want[k] = k.delivered
			} else if !k.lost && !k.released {
				want[k] = k.processed
			}
		}
		for name, missed := range c.mu.lost {
			if missed {
				err = revoked(name)
			}
		}
		return err
	})
}

// CommitRecords implements stele.Consumer.CommitRecords.
func (c *Consumer) CommitRecords(ctx context.Context, records ...Record) error {
	for i := range records {
		if k := claimOf(&records[i]); k == nil || k.consumer != c {
			return invalid.Field(fmt.Sprintf("records[%d]", i), "from elsewhere", "a record that this consumer delivered")
		}
	}

	return c.commit(ctx, func(want map[*claim]ext.Position) (err error) {
		for i := range records {
			k := claimOf(&records[i])
			at := deliveryOf(&records[i]).After
			if k.owned() && at.Offset-1 == k.last && at.Before(k.delivered) {
				at = k.delivered // include the hole that follows
			}
			// What was processed before the ownership ended may still be committed, but nothing later.
			if !k.owned() && k.processed.Before(at) {
				err = revoked(k.name())
			} else if want[k].Before(at) {
				want[k] = at
			}
		}
		return err
	})
}

// flush waits until everything processed is committed or its partition is lost.
func (c *Consumer) flush(ctx context.Context) error {
	want := map[*claim]ext.Position{}
	c.mu.Lock()
	for _, k := range c.mu.claims {
		want[k] = k.processed
	}
	c.mu.Unlock()
	return c.await(ctx, want)
}

func revoked(p topic.TopicPartition) error { return fmt.Errorf("%v: %w", p, ErrRevoked) }

// commit stores the positions that choose adds to want. choose is called with c.mu
// held, and returns an error if it had to omit any.
func (c *Consumer) commit(ctx context.Context, choose func(want map[*claim]ext.Position) error) error {
	if err := interrupted(ctx, c.lifetime); err != nil {
		return wrap(err, "commit", c.cfg.Group)
	}

	want := map[*claim]ext.Position{}
	outcome := raftlog.Refused
	c.mu.Lock()
	c.checkLeaseLocked()
	omitted := choose(want)
	for k, at := range want {
		if k.committed.Before(at) {
			outcome = raftlog.Unknown // the call has an effect, so an omission is no clean refusal
		}
		c.markLocked(k, at)
	}
	closed := c.lifetime.Err() != nil // then choose saw no claim as owned
	c.mu.Unlock()

	err := c.await(ctx, want)
	if err == nil && closed {
		err = raftlog.Unknown(ext.Ended(c.lifetime))
	} else if err == nil && omitted != nil {
		err = outcome(omitted)
	}
	return wrap(err, "commit", c.cfg.Group)
}

// markLocked records that the application has processed k up to at.
func (c *Consumer) markLocked(k *claim, at ext.Position) {
	if k.processed.Before(at) && k.owned() {
		k.processed = at
		k.endPassedLocked()
		c.committer.dirty.set()
		c.releaseIfIdleLocked(k)
	}
}

// await waits until each position is committed or no longer can be.
func (c *Consumer) await(ctx context.Context, want map[*claim]ext.Position) (err error) {
	c.committer.urgent.set()
	for {
		settled := c.settled.Wait()
		c.mu.Lock()
		for k, at := range want {
			// A heartbeat may report a release before the response to it arrives.
			if !k.committed.Before(at) {
				delete(want, k)
			} else if k.lost || (k.released && !c.committer.sending) {
				err = raftlog.Unknown(revoked(k.name())) // a commit in flight may have been applied
				delete(want, k)
			}
		}
		c.mu.Unlock()

		if len(want) == 0 {
			return err
		}

		select {
		case <-settled:
		case <-ctx.Done():
			return unknown(ctx, "the coordinator has not answered")
		case <-c.lifetime.Done():
			return raftlog.Unknown(ext.Ended(c.lifetime))
		}
	}
}

func (c *Consumer) commitLoop() {
	for c.lifetime.Err() == nil {
		select {
		case <-c.committer.dirty:
			_ = clock.Sleep(c.lifetime, c.cfg.CommitInterval, c.committer.urgent)
		case <-c.committer.urgent:
		case <-c.lifetime.Done():
		}
		if c.lifetime.Err() == nil {
			_ = request.Retrier{Again: request.Always}.Do(c.lifetime, c.sendCommits) // it fails only when the consumer ends
		}
	}
}

// sendCommits sends all pending positions and releases.
func (c *Consumer) sendCommits() error {
	r := groupstate.Request{Op: groupstate.OpCommit}
	c.mu.Lock()
	claims := c.claimsLocked(func(k *claim) bool { return !k.released && (!k.owned() || k.committed.Before(k.processed)) })
	for _, k := range claims {
		r.ID = k.member // the same for all

		// Release only once the position is confirmed. The retry of a request that did both
		// would be fenced, and the commit would seem to have failed.
		release := !k.owned() && !k.committed.Before(k.processed)
		if !k.owned() && !release {
			c.committer.urgent.set()
		}
		r.Commits = append(r.Commits, groupstate.Commit{
			Partition: k.partition(),
			Grant:     k.grant,
			Position:  k.stored(k.processed),
			Release:   release,
		})
	}
	c.committer.sending = len(claims) > 0
	c.mu.Unlock()

	if len(claims) == 0 {
		return nil
	}
	response, err := c.client.call(c.lifetime, r)

	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.settled.Broadcast()
	c.committer.sending = false
	if err != nil {
		return err
	}

	c.service.commits.Add(1)
	for i, k := range claims {
		if fenced := response.Fenced; len(fenced) > 0 && fenced[0] == uint32(i) {
			response.Fenced = fenced[1:]
			k.released = true
			c.loseLocked(k)
		} else {
			k.committed, _ = splitLimit(r.Commits[i].Position)
			k.released = k.released || r.Commits[i].Release
		}
	}
	return nil
}

// interrupted returns an error if ctx or lifetime has ended.
func interrupted(ctx, lifetime context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case lifetime.Err() != nil:
		if err := context.Cause(lifetime); !errors.Is(err, context.Canceled) {
			return err
		}
		return errClosed
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	}
	return nil
}
