package group

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

func (s *Service) newMemberID() groupstate.MemberID {
	return groupstate.MemberID(s.env.Rand()>>12) + 1 // exact as a JSON number
}

func (c *Consumer) join(ctx context.Context) error {
	s := c.service
	c.dropDeleted()
	return c.client.update(ctx, func(g *groupstate.Group) (groupstate.Request, error) {
		r := groupstate.Request{
			Op: groupstate.OpJoin,
			Member: groupstate.Member{
				ID:      c.member,
				Name:    c.cfg.Name,
				Node:    s.env.Node,
				Process: s.process,
				Timeout: c.cfg.SessionTimeout,
			},
		}

		var added []*metastore.Topic
		for _, t := range c.listed {
			r.Member.Topics = append(r.Member.Topics, t.Incarnation)
			if g.Topic(t.Incarnation) == nil {
				from := c.startsOf(&t)

				// The coordinator would take the partitions that the join leaves out for newer than the group.
				if current, err := s.env.Meta.TopicByIncarnation(t.Incarnation); err == nil && current.State == metastore.TopicActive {
					t = current
				}

				start, err := s.locate(ctx, &t, from, nil)
				if err != nil {
					return r, err
				}
				r.Topics = append(r.Topics, start)
				added = append(added, &t)
			}
		}

		search := s.limitStarts(ctx, added, r.Topics)
		c.mu.Lock()
		c.mu.search = search
		c.mu.Unlock()

		return r, s.evictCrashed(ctx, c.client, g)
	})
}

func (c *Consumer) leave(ctx context.Context) error {
	_, err := c.client.call(ctx, groupstate.Request{Op: groupstate.OpLeave, ID: c.member})
	return err
}

// keepSession sends heartbeats, and rejoins after the member has left or its session
// has expired.
func (c *Consumer) keepSession(known groupstate.Revision) {
	var pause backoff.Request
	for joined := true; c.lifetime.Err() == nil; {
		var err error
		timer := c.watchLease()

		c.mu.Lock()
		leave := c.mu.leaving && len(c.mu.claims) == 0
		away := c.mu.away
		c.mu.Unlock()

		switch {
		case leave:
			if err = c.leave(c.lifetime); err == nil {
				c.mu.Lock()
				c.mu.leaving = false
				c.mu.Unlock()
				c.member = c.service.newMemberID()
				joined = false
				known = 0
			}
		case joined:
			known, err = c.heartbeat(c.lifetime, known)
		case away:
			select {
			case <-c.called:
			case <-c.lifetime.Done():
			}
		default:
			err = c.join(c.lifetime)
			joined = err == nil
		}

		switch {
		case err == nil:
			pause = backoff.Request{}
		case errors.Is(err, groupstate.ErrNotMember):
			c.mu.Lock()
			c.adoptLocked(nil, nil)
			c.mu.Unlock()
			c.log.Warn("consumer is rejoining its group", zap.Error(err))
			c.member = c.service.newMemberID()
			joined = false
		case raftlog.OutcomeOf(err) == raftlog.OutcomeRefused && !c.skips(err):
			c.fail(err)
			<-c.lifetime.Done() // the timer still has to end the lease
		default:
			pause.Wait(c.lifetime, nil)
		}

		timer.Stop()
		c.checkTopics()
	}
}

func (c *Consumer) watchLease() *time.Timer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.AfterFunc(time.Until(c.mu.lease), func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.checkLeaseLocked()
	})
}

// heartbeat renews the lease and adopts a changed assignment. It returns the revision
// now known. After an error that is 0, which the coordinator answers without delay.
func (c *Consumer) heartbeat(ctx context.Context, known groupstate.Revision) (groupstate.Revision, error) {
	interval := c.cfg.SessionTimeout / heartbeatsPerSession
	q := ext.Request{
		To:      c.client.to,
		Feature: ext.Groups,
		Timeout: interval,
		Body:    groupstate.Request{Op: groupstate.OpHeartbeat, Group: c.cfg.Group, ID: c.member, Revision: known}.Encode(),
	}
	if known != 0 {
		q.Timeout += interval
		ctx = quiet.LongPoll(ctx)
	}

	// The attempt must time out before ctx, so that the next one tries another node.
	ctx, cancel := clock.CancelAfter(ctx, q.Timeout+interval/4)
	defer cancel()
	sent := time.Now()
	b, err := c.service.source.Call(request.WithListening(ctx), q)
	if err != nil {
		return 0, err
	}

	r, err := groupstate.DecodeResponse(b)
	var topics []metastore.Topic
	if err == nil && r.Group != nil {
		topics, err = c.metadataOf(ctx, r.Group.Topics)
	}
	if err != nil {
		return 0, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkLeaseLocked()                        // a renewal must not revive claims whose lease has ended meanwhile
	c.mu.lease = sent.Add(c.cfg.SessionTimeout) // the coordinator counts from the arrival, which is later
	if r.Group != nil {
		c.adoptLocked(r.Group.Topics, topics)
		known = r.Group.Revision
	}

	for _, p := range c.mu.missing {
		if t, _ := c.service.env.Meta.TopicByIncarnation(p.Incarnation); int(p.Index) < len(t.Partitions) {
			return 0, nil // added again; request the assignment anew
		}
	}
	return known, nil
}

// metadataOf looks up the topics of an assignment, which may have partitions that
// this node has not heard of yet.
func (c *Consumer) metadataOf(ctx context.Context, assignment []groupstate.Topic) (_ []metastore.Topic, err error) {
	meta := c.service.env.Meta
	topics := make([]metastore.Topic, len(assignment))
	for i, t := range assignment {
		if len(t.Slots) == 0 {
			continue
		}

		topics[i], err = meta.TopicByIncarnation(t.Incarnation)
		if int(t.Slots[len(t.Slots)-1].Index) >= len(topics[i].Partitions) {
			if err = meta.Barrier(ctx); err == nil {
				topics[i], err = meta.TopicByIncarnation(t.Incarnation)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return topics, nil
}
