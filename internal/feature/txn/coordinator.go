package txn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

const (
	// settleDelay is how long deliveries stay unlogged while no request waits for room.
	settleDelay = 200 * time.Millisecond
	// maxHold bounds how long a request waits for room or for delivery.
	maxHold = 2 * time.Second
)

// A coordinator serves the transactions of one partition for one term. It implements
// ext.Server and outbox.Store.
type coordinator struct {
	*Service
	leader     ext.Leader
	needRoom   outbox.Waiters // requests that wait until the log shows deliveries
	needSends  outbox.Waiters // those, and the requests that wait only for the deliveries
	progressed notify.Signal  // sent has changed
	quota      quota

	mu        sync.Mutex
	sent      map[ext.Partition]copystate.Mark // settled, but not yet in the log
	sending   map[ext.Partition]time.Time      // since when the oldest item of a target is being delivered
	discarded copystate.Mark
}

func (s *Service) newCoordinator(l ext.Leader) ext.Server {
	return &coordinator{
		Service: s,
		leader:  l,
		sent:    map[ext.Partition]copystate.Mark{},
		sending: map[ext.Partition]time.Time{},
	}
}

func (c *coordinator) view(f func(*txnstate.State)) {
	c.leader.View(func(m ext.Machine) { f(m.(*txnstate.State)) })
}

func (c *coordinator) Handle(ctx context.Context, request []byte) ([]byte, error) {
	r, err := txnstate.DecodeRequest(request)
	own := true
	if err == nil && r.Nonce != 0 && r.Op != txnstate.OpOpen {
		own, err = c.opened(ctx, &r)
	}
	switch {
	case err != nil:
		return nil, err
	case !own:
		return txnstate.Response{Status: txnstate.Forgotten}.Encode(), nil
	case r.Op == txnstate.OpCommit || r.Op == txnstate.OpOffer:
		return c.commit(ctx, &r, request)
	case r.Op.Waits():
		return txnstate.Response{Status: c.awaitTargets(ctx, &r)}.Encode(), nil
	}
	return c.propose(ctx, request)
}

// awaitTargets returns the progress of a transaction as soon as it is not Again, or else after maxHold.
func (c *coordinator) awaitTargets(ctx context.Context, r *txnstate.Request) txnstate.Status {
	ctx, cancel := clock.CancelAfter(ctx, c.holdTime())
	defer cancel()
	c.needSends.Add()
	defer c.needSends.Done()

	status := txnstate.Again
	clock.Loop(ctx, nil, func() (next clock.Wake) {
		status, next = c.progress(r)
		if status != txnstate.Again {
			cancel()
		}
		return next
	})
	return status
}

// progress returns the status of a transaction's delivery, and the events that can change it.
func (c *coordinator) progress(r *txnstate.Request) (status txnstate.Status, next clock.Wake) {
	// The lock keeps logProgress from forgetting a delivery that the view does not show yet.
	c.mu.Lock()
	defer c.mu.Unlock()

	// A leader that is still applying its log may make no delivery after it has reached the transaction.
	next.On = c.leader.Changed()

	queued := func(to ext.Partition) txnstate.Status {
		delivered := c.sent[to].Compare(r.Mark) >= 0
		switch {
		case delivered && r.Mark.Compare(c.discarded) <= 0:
			return txnstate.Discarded
		case delivered:
			return txnstate.OK
		}

		if began, sending := c.sending[to]; sending && r.Op == txnstate.OpAwait {
			next.After = maxDeliveryWait - time.Since(began)
			if next.After <= 0 {
				return txnstate.Stalled
			}
		}

		next.On = c.progressed.Wait()
		return txnstate.Again
	}

	c.view(func(s *txnstate.State) { status = s.Progress(r.Mark, queued, r.Items...) })
	return status, next
}

// opened reports whether r has the nonce of its session. See txnstate.Classify.
func (c *coordinator) opened(ctx context.Context, r *txnstate.Request) (ok bool, err error) {
	check := func(s *txnstate.State) { ok = s.Opened(r.Session, r.Nonce) }
	c.view(check)
	if !ok { // a newer leader may have opened it
		if err = c.leader.Barrier(ctx); err == nil {
			c.view(check)
		}
	}
	return ok, err
}

func (c *coordinator) commit(ctx context.Context, r *txnstate.Request, request []byte) ([]byte, error) {
	for _, item := range r.Items { // a corrupt batch would block its target for ever
		if _, _, err := topic.ReadBatch(item.Batch); err != nil {
			return nil, err
		}
	}

	if r.Op == txnstate.OpOffer {
		request = txnstate.AsCommit(request)
	}

	short := c.reserve(ctx, r.Items, r.Op == txnstate.OpCommit)
	if short == nil {
		response, err := c.propose(ctx, request)
		c.quota.release(r.Items)
		if _, full := errors.AsType[*raftlog.DiskFullError](err); !full {
			return response, err
		}
	}

	// Only the log can refuse: another copy of the request may have been committed.
	result, err := c.leader.Propose(ctx, txnstate.Request{
		Op:       txnstate.OpDecline,
		Session:  r.Session,
		Sequence: r.Sequence,
	}.Encode())
	if err != nil {
		return nil, err
	}

	response := result.(txnstate.Response)
	if response.Status == txnstate.Full && short != nil && short.item >= 0 {
		response.Blame(short.item)
	}
	return response.Encode(), nil
}

// reserve reserves room for items, for which it may wait up to maxHold; see quota.reserve.
func (c *coordinator) reserve(ctx context.Context, items []copystate.Item, wait bool) (short *shortage) {
	var available []bool
	try := func(s *txnstate.State) bool {
		short = c.quota.reserve(s, items, available)
		return short == nil
	}
	c.view(func(s *txnstate.State) { try(s) })
	if short == nil || !wait {
		return short
	}

	ctx, cancel := clock.CancelAfter(ctx, c.holdTime())
	defer cancel()
	if short.share {
		available = c.probe(ctx, items)
	}
	c.awaitRoom(ctx, try)
	return short
}

// probe reports for each item whether its partition has a leader that responds.
func (c *coordinator) probe(ctx context.Context, items []copystate.Item) []bool {
	ctx, cancel := clock.CancelAfter(ctx, c.holdTime()/2)
	defer cancel()
	available := make([]bool, len(items))
	_ = fetch.Each(ctx, len(items), func(ctx context.Context, i int) error { // fails only with ctx
		_, err := c.host.Resume(ctx, items[i].To, ext.Mark{Epoch: ext.EpochOf(c.leader.Term())})
		available[i] = err == nil
		return nil
	})
	return available
}

func (c *coordinator) holdTime() time.Duration { return min(maxHold, c.env.CallTimeout/2) }

func (c *coordinator) propose(ctx context.Context, command []byte) ([]byte, error) {
	result, err := c.leader.Propose(ctx, command)
	if err != nil {
		return nil, err
	}
	return result.(txnstate.Response).Encode(), nil
}

// awaitRoom reports whether logged deliveries make a condition true within maxHold. The condition
// is not evaluated again once it has held.
func (c *coordinator) awaitRoom(ctx context.Context, condition func(*txnstate.State) bool) (ok bool) {
	check := func(s *txnstate.State) { ok = ok || condition(s) }
	c.view(check)
	if ok {
		return true
	}

	ctx, cancel := clock.CancelAfter(ctx, c.holdTime())
	defer cancel()
	c.needRoom.Add()
	defer c.needRoom.Done()
	c.needSends.Add()
	defer c.needSends.Done()

	clock.Loop(ctx, nil, func() clock.Wake {
		changed := c.leader.Changed()
		c.view(check)
		if ok {
			cancel()
		}
		return clock.Wake{On: changed}
	})
	return ok
}

// Run delivers committed transactions.
func (c *coordinator) Run(ctx context.Context) {
	c.host.Go(func() { clock.Loop(ctx, nil, func() clock.Wake { return c.logProgress(ctx) }) })

	d := outbox.Dispatcher{
		Life:     ctx,
		Host:     c.host,
		Store:    c,
		Counters: &c.deliveries,
		Waiters:  &c.needSends,
		Logger:   c.env.Logger.Named("txn"),
		What:     "committed transactions",
	}

	var seen copystate.Mark
	var backlog int64
	clock.Loop(ctx, nil, func() clock.Wake {
		changed := c.leader.Changed()
		since := seen
		var targets []ext.Partition
		c.view(func(s *txnstate.State) {
			c.backlog.Add(int64(s.Backlog()) - backlog)
			backlog = int64(s.Backlog())
			for to, newest := range s.Targets() {
				if newest.Compare(since) > 0 {
					targets = append(targets, to)
					seen = later(seen, newest)
				}
			}
		})

		for _, to := range targets {
			d.Wake(to)
		}
		return clock.Wake{On: changed}
	})

	c.backlog.Add(-backlog)
}

func later(a, b copystate.Mark) copystate.Mark {
	if a.Compare(b) > 0 {
		return a
	}
	return b
}

func (c *coordinator) Oldest(to ext.Partition, maxBytes int) (stream copystate.Stream, items []copystate.Item, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	stream.Source = c.leader.Partition()
	c.view(func(s *txnstate.State) {
		stream.Channel = s.Channel()
		items = s.Oldest(to, c.sent[to], maxBytes)
	})

	// An earlier leader may have settled the items, so no call of Settle need follow.
	if len(items) == 0 {
		delete(c.sending, to)
	} else if _, repeated := c.sending[to]; !repeated {
		c.sending[to] = time.Now()
	}
	return stream, items, nil
}

func (c *coordinator) Settle(to ext.Partition, through copystate.Mark, discarded bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.sent[to] = through
	delete(c.sending, to)
	if discarded {
		c.discarded = later(c.discarded, through)
	}
	c.progressed.Broadcast()
	return nil
}

// logProgress removes settled output from the replicated state.
func (c *coordinator) logProgress(ctx context.Context) clock.Wake {
	c.needRoom.Linger(ctx, settleDelay)

	c.mu.Lock()
	next := clock.Wake{On: c.progressed.Wait()}
	r := txnstate.Request{Op: txnstate.OpSettle, Mark: c.discarded}
	for to, mark := range c.sent {
		r.Items = append(r.Items, copystate.Item{To: to, Mark: mark})
	}
	c.mu.Unlock()
	if len(r.Items) == 0 {
		return next
	}

	if _, err := c.leader.Propose(ctx, r.Encode()); err != nil {
		return clock.Wake{After: settleDelay}
	}

	// A target that has advanced during the proposal still has progress to log.
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, item := range r.Items {
		if c.sent[item.To] == item.Mark {
			delete(c.sent, item.To)
		}
	}
	return next
}
