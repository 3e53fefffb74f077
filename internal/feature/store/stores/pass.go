package stores

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request/crawl"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/storage"
)

// A pass asks each replica once, by the rule in choice.go.
type pass struct {
	*Handle
	search    *search
	request   request
	nodes     []storage.NodeID
	began     time.Time
	extra     time.Duration // on top of each head start and timeout
	timeout   time.Duration // of an attempt
	firstLead time.Duration // the head start of the first replica
	contest   bool          // each replica gets the shortest head start
	budgeted  bool          // a hedge needs the budget in hedge.go

	asked    int
	silent   []storage.NodeID // were asked, and have neither responded nor failed before their timeout
	held     time.Duration    // how long the budget has delayed the next attempt, which counts as its head start
	turn     *time.Timer      // fires when the next replica is due
	outcomes chan outcome

	// The transport's goroutines use these; see noteProgress.
	askedAll atomic.Pointer[time.Time]
	unasked  atomic.Pointer[[]storage.NodeID]
	meter    crawl.Meter
}

// An outcome is the end of an attempt.
type outcome struct {
	node     storage.NodeID
	response []byte
	err      error
}

// tryEach makes a pass. It returns the first response, or reports false.
func (h *Handle) tryEach(ctx context.Context, nodes []storage.NodeID, s *search) ([]byte, bool) {
	p := h.newPass(ctx, nodes, s)
	defer p.turn.Stop()
	s.lost = 0

	trials, cancel := context.WithCancel(ctx) // their progress must not count as that of the response
	defer cancel()
	attempts := netaddr.OnProgress(trials, func(progress netaddr.Progress) { p.noteProgress(trials, progress) })

	for range nodes {
		o := p.next(ctx, attempts)
		switch {
		case o.node != 0 && o.err == nil:
			p.noteWinner(o)
			return o.response, true
		case ctx.Err() != nil, h.Life().Err() != nil:
			p.noteAbandoned(ctx.Err())
			return nil, false
		case isFinal(o.err):
			s.reason = o.err
			return nil, false
		}
		p.noteFailure(o)
	}

	if len(p.silent) > 0 {
		s.timeout = min(s.timeout+time.Second, max(h.service.env.CallTimeout, firstAttempt))
	}
	return nil, false
}

func (h *Handle) newPass(ctx context.Context, nodes []storage.NodeID, s *search) *pass {
	p := &pass{Handle: h, search: s, request: s.request, nodes: nodes, extra: s.wait, outcomes: make(chan outcome, len(nodes))}
	if s.size == SizePage && s.wait == 0 {
		p.extra = h.sizes.pageDelay(ctx)
	}
	p.timeout = s.timeout + p.extra
	p.firstLead = headStartOf(ctx).duration()

	// A long poll says nothing about distance, and checkLocal decides about the local copy.
	p.contest = s.wait == 0 && !slices.Contains(nodes, h.service.env.Node) && h.choice.contestDue()
	// Contests and long polls hedge rarely in any case, and a write must not wait for the budget of reads.
	p.budgeted = (s.op == opQuery || s.op == opLinearizableQuery) && s.wait == 0 && !p.contest

	p.began = time.Now()
	p.turn = time.NewTimer(p.timeout)
	return p
}

// next asks further replicas, each in its turn, until an attempt ends. It returns the zero outcome if ctx ends first.
func (p *pass) next(ctx, attempts context.Context) outcome {
	local := p.service.env.Node
	for {
		var turn <-chan time.Time
		if p.asked < len(p.nodes) {
			if p.ask(attempts) == local && (p.search.waited || p.choice.overtaken.Load()) {
				continue // it has had its head start, or has lost it
			}
			turn = p.beginHeadStart(ctx)
		}

		select {
		case o := <-p.outcomes:
			return o
		case <-ctx.Done():
			return outcome{}
		case <-turn:
		}

		// The local copy does not use the link, so to overtake it is no hedge.
		last := p.nodes[p.asked-1]
		if !p.budgeted || p.asked == len(p.nodes) || last == local {
			continue
		}

		due := time.Now()
		if o, hedge := p.awaitHedge(ctx, last, p.firstLead, p.began, p.outcomes); !hedge {
			return o
		}
		p.held = time.Since(due)
		p.choice.putWinnerFirst(p.nodes[p.asked:]) // another read may have found the next replica silent too
	}
}

// ask begins an attempt at the next replica, and returns its node.
func (p *pass) ask(ctx context.Context) storage.NodeID {
	node := p.nodes[p.asked]
	p.asked++
	p.silent = append(p.silent, node)
	p.unasked.Store(new(slices.Clone(p.nodes[p.asked:])))
	if p.asked == len(p.nodes) {
		p.askedAll.Store(new(time.Now()))
	}

	size := p.search.size
	waits := p.search.wait > 0
	go func() {
		response, err := p.attempt(ctx, node, p.request, size, waits, p.timeout)
		p.outcomes <- outcome{node, response, err}
	}()
	return node
}

func (p *pass) beginHeadStart(ctx context.Context) <-chan time.Time {
	lead := headStartOf(ctx)
	if p.contest {
		lead = maxHalvings
	}
	p.turn.Reset(p.extra + max(lead.duration()-p.held, 0))
	p.held = 0
	return p.turn.C
}

// noteProgress is called while a response arrives. A slow one may be due to its replica's link, and another replica is
// then the cure. Only if all are slow is the link our own. A further response would then share it with the one that is
// arriving, so the head start begins anew.
func (p *pass) noteProgress(trials context.Context, progress netaddr.Progress) {
	if !progress.Large || !p.choice.isOwnLinkSlow(p.askedAll.Load()) {
		return
	}
	p.turn.Reset(p.extra + arrivingLeads*p.firstLead)

	// The link may have recovered since, and the replica be the slow one.
	rate, elapsed := p.meter.Add(progress, time.Now())
	rivals := *p.unasked.Load()
	if progress.Own && !progress.Queued && elapsed >= maxHeadStart && len(rivals) > 0 && p.choice.trials.Begin(rate, time.Now()) {
		p.service.host.Go(func() {
			if p.isOutrun(trials, rate, rivals, p.request, p.timeout) {
				p.turn.Reset(0)
			}
		})
	}
}

func (p *pass) noteWinner(o outcome) {
	local := p.service.env.Node
	p.choice.prefer(p.search.winner, o.node, p.silent, local)
	if o.node != local {
		p.choice.trials.NoteResponse(len(o.response), time.Since(p.began))
	}

	if p.budgeted {
		beaten := p.silent[:slices.Index(p.silent, o.node)]
		p.hedges.noteResponse(o.node, beaten, p.firstLead, time.Since(p.began), time.Now())
		p.hedges.large.CompareAndSwap(false, len(o.response) > largeResponse)
	}
}

// noteAbandoned notes that the node or the call has ended, the latter with err.
func (p *pass) noteAbandoned(err error) {
	if p.budgeted {
		p.hedges.noteAbandoned(p.nodes[0])
	}
	if err == context.DeadlineExceeded && p.search.wait == 0 {
		p.choice.passOver(p.search.winner, p.nodes, p.silent, p.service.env.Node)
	}
}

func (p *pass) noteFailure(o outcome) {
	if errors.Is(o.err, context.DeadlineExceeded) || errors.Is(o.err, ext.ErrNoResponse) {
		p.search.reason = errNoResponse
		return // the replica is still silent
	}

	if errors.Is(o.err, errNoResult) {
		p.search.lost++
	}
	p.search.reason = o.err
	p.silent = slices.DeleteFunc(p.silent, func(node storage.NodeID) bool { return node == o.node })
}
