package group

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/consume"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// exitGrace is how long Run and Close keep trying to commit after their context has
// ended, which is how most programs shut down.
const exitGrace = 2 * time.Second

// A Consumer implements stele.Consumer, which documents it and its methods.
type Consumer struct {
	service *Service
	cfg     config
	client  client
	topics  []metastore.Topic // that existed when it was opened
	fetcher *fetch.Fetcher
	letters *topic.Producer // nil without Config.DeadLetter
	log     *zap.Logger
	batches *problem.Calls // the results of Poll, while the application has them

	lifetime    context.Context // of the membership
	endLifetime context.CancelFunc
	open        context.Context // of deliveries; ends first
	fail        context.CancelCauseFunc
	running     sync.WaitGroup

	poller    poller
	committer committer

	// Owned by the heartbeat goroutine while it runs.
	member groupstate.MemberID
	listed []metastore.Topic // the member's topics
	absent []string          // those of Config.Topics that were last seen missing

	mu struct {
		sync.Mutex
		lease     time.Time // when the claims are lost
		claims    map[ext.Partition]*claim
		lost      map[topic.TopicPartition]bool // since the last poll; true if a commit was missed
		pausedAll bool
		except    map[topic.TopicPartition]bool // to pausedAll
		closing   bool
		inRun     bool
		inBatch   bool            // counted in batches
		missing   []ext.Partition // assigned, but not in the metadata
		leaving   bool            // the member takes no partitions, and leaves when it has none
		away      bool            // and does not rejoin before the next Poll or Run
		drivers   int             // transactors that call Poll in their Run
		idle      *idleTimer      // nil unless the next call has a deadline

		search *fetch.Search // of the last join, for its first assignment; or nil
	}
	settled notify.Signal // a commit was answered or a claim was lost
	called  flag          // away was reset
}

// NewConsumer joins a group. The consumer must be closed; ctx bounds only the call.
// Errors include *metastore.InvalidError, metastore.ErrTopicNotFound and ErrLimit.
func (s *Service) NewConsumer(ctx context.Context, given Config) (_ *Consumer, err error) {
	cfg := consume.Config(given).WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	defer func() { err = wrap(err, "join", cfg.Group) }()
	if self, ok := s.env.Meta.Member(s.env.Node); ok {
		cfg.Name = cmp.Or(cfg.Name, self.Name)
	}

	c := &Consumer{
		service:   s,
		cfg:       config(cfg),
		log:       s.env.Logger.With(zap.String("group", cfg.Group)),
		member:    s.newMemberID(),
		called:    newFlag(),
		poller:    poller{turn: make(chan struct{}, 1), revoke: newFlag()},
		committer: committer{dirty: newFlag(), urgent: newFlag()},
	}

	if c.topics, err = s.findTopics(ctx, cfg); err != nil {
		return nil, err
	}
	c.listed = c.topics
	c.batches = c.newCalls("")

	// This creates the coordinators' hidden topic if the group is the cluster's first.
	if c.client, err = s.client(ctx, cfg.Group, true); err != nil {
		return nil, err
	}
	c.client.timeout = min(2*cfg.SessionTimeout/heartbeatsPerSession, s.env.CallTimeout)

	c.mu.claims = map[ext.Partition]*claim{}
	c.mu.lost = map[topic.TopicPartition]bool{}
	c.mu.except = map[topic.TopicPartition]bool{}
	if cfg.DeadLetter != "" {
		if c.letters, err = c.openDeadLetter(ctx); err != nil {
			return nil, err
		}
	}

	c.lifetime, c.endLifetime = context.WithCancel(s.env.Life)
	c.open, c.fail = context.WithCancelCause(c.lifetime)
	c.fetcher = fetch.New(c.lifetime, s.source, cfg.MaxPollRecords)
	if err := c.join(ctx); err != nil {
		c.endLifetime()
		c.closeDeadLetter()
		s.source.Go(func() { _ = c.leave(s.env.Life) }) // in case the join took effect
		return nil, err
	}

	// Revision 0 is answered at once, so the consumer normally returns with its lease and assignment.
	revision, _ := c.heartbeat(ctx, 0) // repeated in the background if it fails

	s.consumers.add(c)
	c.spawn(func() { c.keepSession(revision) })
	c.spawn(c.commitLoop)
	if cfg.DeadLetter != "" && s.env.Meta.IsClient() {
		c.spawn(c.watchLetterRight)
	}
	return c, nil
}

func (c *Consumer) spawn(f func()) {
	c.running.Add(1)
	if !c.service.source.Go(func() { defer c.running.Done(); f() }) {
		c.running.Done()
	}
}

// Assignment implements stele.Consumer.Assignment.
func (c *Consumer) Assignment() []topic.TopicPartition {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checkLeaseLocked()
	return namesOf(c.claimsLocked((*claim).owned))
}

// Pause implements stele.Consumer.Pause.
func (c *Consumer) Pause(partitions ...topic.TopicPartition) error {
	return c.setPaused(true, partitions)
}

// Resume implements stele.Consumer.Resume.
func (c *Consumer) Resume(partitions ...topic.TopicPartition) error {
	return c.setPaused(false, partitions)
}

func (c *Consumer) setPaused(paused bool, partitions []topic.TopicPartition) error {
	for _, p := range partitions {
		if !slices.Contains(c.cfg.Topics, p.Topic) {
			return invalid.Field("TopicPartition.Topic", fmt.Sprintf("%.80q", p.Topic), "one of ConsumerConfig.Topics")
		}

		t, _ := c.service.env.Meta.Topic(p.Topic)
		n := uint32(len(t.Partitions))
		if i := slices.IndexFunc(c.topics, func(t metastore.Topic) bool { return t.Name == p.Topic }); i >= 0 {
			n = max(n, uint32(len(c.topics[i].Partitions)))
		}
		if p.Partition >= n {
			return &topic.NoPartitionError{Topic: p.Topic, Partition: p.Partition, Partitions: n}
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.endBatchLocked()

	if len(partitions) == 0 {
		c.mu.pausedAll = paused
		clear(c.mu.except)
	}
	for _, p := range partitions {
		c.mu.except[p] = paused != c.mu.pausedAll
	}

	for _, k := range c.mu.claims {
		c.updateStreamLocked(k)
		if k.pausedLocked() { // the program may hold a record until it resumes
			k.uncommitted.end()
		}
	}
	return nil
}

// Close implements stele.Consumer.Close.
func (c *Consumer) Close(ctx context.Context) (err error) {
	if ctx == nil {
		return topic.ErrNoContext
	}

	c.mu.Lock()
	again := c.mu.closing
	c.mu.closing = true
	c.endBatchLocked()
	c.stopIdleTimerLocked()
	c.mu.Unlock()
	if again {
		return nil
	}

	defer c.service.consumers.remove(c)
	c.fail(errClosed)
	err = c.revokeAll(ctx)

	ctx, cancel := c.withGrace(ctx, c.cfg.SessionTimeout)
	defer cancel()
	err = cmp.Or(err, c.flush(ctx))

	// The heartbeats stop first, or they would rejoin the group.
	c.endLifetime()
	c.running.Wait()
	c.closeDeadLetter()
	return wrap(cmp.Or(err, c.leave(ctx)), "close", c.cfg.Group)
}

// revokeAll waits for Poll or Run to return, and calls OnRevoke for all partitions.
func (c *Consumer) revokeAll(ctx context.Context) error {
	ctx, cancel := c.withGrace(ctx, c.cfg.RevokeTimeout)
	defer cancel()
	select {
	case c.poller.turn <- struct{}{}:
		defer func() { <-c.poller.turn }()
		c.fetcher.Release()
		return cmp.Or(c.reportLost(ctx), c.onRevoke(ctx, c.Assignment(), false))
	case <-ctx.Done():
		return unknown(ctx, "the handler has not returned")
	}
}

// withGrace returns a context that ends exitGrace after ctx, or after limit.
func (c *Consumer) withGrace(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	detached, expire := context.WithCancelCause(context.WithoutCancel(ctx))
	graceful, cancel := clock.CancelAfter(detached, limit)
	stop := context.AfterFunc(ctx, func() {
		_ = clock.Sleep(graceful, exitGrace, nil)
		expire(ctx.Err())
	})
	return graceful, func() { stop(); cancel(); expire(nil) }
}

// A flag wakes one goroutine, and stays set until that receives from it.
type flag chan struct{}

func newFlag() flag { return make(flag, 1) }

func (f flag) set() {
	select {
	case f <- struct{}{}:
	default:
	}
}
