package stores

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/request/crawl"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// One rule chooses the replica that serves a call. The replicas are asked in turn, each when the one
// before has failed or has had its head start, and the first response wins. The local copy goes first,
// and then the last winner. A local copy that stays silent loses its head start, until it has caught up.
// One that fails at once, as while it starts, has cost nothing and loses nothing.
// A read that would wait for two remote replicas at once needs the budget in hedge.go.
// Now and then a remote call gives only the shortest head start, so that a far replica loses to a near one.

const (
	// maxHeadStart is the head start of a call with time to spare. For others it is halved, up to
	// maxHalvings times, until it leaves the next replica half of the time.
	maxHeadStart = 500 * time.Millisecond
	maxHalvings  = 5
	// arrivingLeads is how many head starts a response may pause once it is arriving, as after a lost packet.
	arrivingLeads = 3
	// contestInterval is the time between the calls that give the shortest head start.
	contestInterval = 10 * time.Second
	// slowContestInterval replaces it on a slow link, where each further response costs seconds.
	slowContestInterval = 10 * time.Minute
)

// A headStart is how often maxHeadStart is halved. There are few, so that calls can share timers.
type headStart int

func (n headStart) duration() time.Duration { return maxHeadStart >> n }

// slack is how much later than its duration a shared timer may fire.
func (n headStart) slack() time.Duration { return n.duration() / 5 }

func headStartOf(ctx context.Context) (n headStart) {
	if deadline, ok := ctx.Deadline(); ok {
		for left := time.Until(deadline); n < maxHalvings && n.duration()+n.slack() > left/2; {
			n++
		}
	}
	return n
}

// A choice is what a handle remembers of its replicas. It is safe for concurrent use.
type choice struct {
	winner    atomic.Uint64             // the other node that has responded last, or 0
	overtaken atomic.Bool               // the local copy gets no head start
	missed    atomic.Pointer[headStart] // that the local copy has used up; nil if it was prompt since
	checking  atomic.Bool               // see checkLocal
	contested atomic.Pointer[time.Time] // when contestDue last reported true
	slow      atomic.Bool               // all replicas have taken seconds for one response since then
	trials    crawl.Schedule            // see isOutrun
}

// contestDue reports true once per contestInterval.
func (c *choice) contestDue() bool {
	now := time.Now()
	last := c.contested.Load()
	interval := contestInterval
	if c.slow.Load() {
		interval = slowContestInterval
	}
	if last != nil && now.Sub(*last) < interval {
		return false
	}

	c.slow.Store(false)
	return c.contested.CompareAndSwap(last, new(now))
}

// isOwnLinkSlow is called while a response arrives slowly. askedAll is when its call asked the last replica, or nil.
// The result stays true until the next contest, or until a trial refutes it.
func (c *choice) isOwnLinkSlow(askedAll *time.Time) bool {
	if askedAll != nil && time.Since(*askedAll) > firstAttempt {
		c.slow.Store(true)
	}
	return c.slow.Load()
}

// isOutrun reports whether a rival sends a response much faster than rate, in bytes per second. The slow link is then not
// the node's own any more. The caller must have begun a trial, which this ends.
func (h *Handle) isOutrun(ctx context.Context, rate int, rivals []storage.NodeID, q request, timeout time.Duration) bool {
	faster := slices.IndexFunc(rivals, func(rival storage.NodeID) bool {
		return rival != h.service.env.Node && crawl.Outruns(ctx, rate, func(ctx context.Context) (int, error) {
			response, err := h.attempt(ctx, rival, q, SizeSmall, false, timeout) // it has a connection to itself
			return len(response), err
		})
	})

	if faster >= 0 {
		h.choice.slow.Store(false)
	}
	h.choice.trials.End(faster >= 0, time.Now())
	return faster >= 0
}

// prefer notes that winner has responded while other replicas were silent. previous was the winner
// when the call began. A slow call must not bring back a replica that has lost since then.
func (c *choice) prefer(previous, winner storage.NodeID, silent []storage.NodeID, local storage.NodeID) {
	if winner == local {
		return
	}
	c.winner.CompareAndSwap(uint64(previous), uint64(winner))
	if slices.Contains(silent, local) {
		c.overtaken.Store(true)
		c.missed.CompareAndSwap(nil, new(headStart))
	}
}

// putWinnerFirst moves the last winner to the front of nodes, if it is among them.
func (c *choice) putWinnerFirst(nodes []storage.NodeID) {
	if i := slices.Index(nodes, storage.NodeID(c.winner.Load())); i > 0 {
		nodes[0], nodes[i] = nodes[i], nodes[0]
	}
}

// passOver notes that a call has reached its deadline while replicas were silent. Otherwise callers
// with very short deadlines would never get past them.
func (c *choice) passOver(previous storage.NodeID, nodes, silent []storage.NodeID, local storage.NodeID) {
	isLocal := func(node storage.NodeID) bool { return node == local }
	others := slices.DeleteFunc(slices.Clone(nodes), isLocal)
	if len(others) == 0 {
		return
	}
	next := others[0]
	if slices.Contains(silent, next) {
		next = others[1%len(others)]
	}
	c.prefer(previous, next, silent, local)
}

// replicas returns the nodes that run the store, in the order in which to ask them.
func (h *Handle) replicas() ([]storage.NodeID, error) {
	t, err := h.service.env.Meta.TopicByIncarnation(h.topic.Incarnation)
	if err != nil {
		return nil, err
	}
	if t.State != metastore.TopicActive {
		return nil, topic.ErrTopicDeleted
	}

	replicas := t.Partitions[0].Replicas
	winner := storage.NodeID(h.choice.winner.Load())

	// Without a winner, nodes start at different replicas, which spreads their calls.
	first := slices.IndexFunc(replicas, func(a metastore.Assignment) bool { return a.Node == winner })
	if first < 0 {
		first = h.service.spread
	}

	nodes := make([]storage.NodeID, len(replicas))
	for i := range nodes {
		nodes[i] = replicas[(first+i)%len(nodes)].Node
	}
	slices.SortStableFunc(nodes, func(a, b storage.NodeID) int { return cmp.Compare(h.rank(a), h.rank(b)) })
	return nodes, nil
}

// The ranks of replicas, from the first to be asked.
const (
	rankLocal = iota
	rankOther
	rankDown // the metadata list the other node as dead or impaired
)

func (h *Handle) rank(node storage.NodeID) int {
	env := &h.service.env
	if node == env.Node {
		return rankLocal
	}
	if m, ok := env.Meta.Member(node); ok && (m.Liveness.Dead || m.Liveness.Impairment != metastore.NotImpaired) {
		return rankDown
	}
	return rankOther
}

// checkLocal gives the local copy its head start back once it has caught up, and lets tryLocal use it
// once it is well within the one that it has missed. It returns at once, so no call waits to find out.
func (h *Handle) checkLocal(c *localCopy, n headStart) {
	if !h.choice.checking.CompareAndSwap(false, true) {
		return
	}
	env := &h.service.env
	h.service.host.Go(func() {
		defer h.choice.checking.Store(false)
		if h.catchesUp(c, patience) {
			began := time.Now()
			if h.catchesUp(c, maxHeadStart) {
				h.choice.overtaken.Store(false)
			}
			if !h.choice.overtaken.Load() && time.Since(began) < n.duration()/2 {
				h.choice.missed.Store(nil)
				return
			}
		}
		_ = clock.Sleep(env.Life, maxHeadStart, nil) // it only spaces out the checks
	})
}

// catchesUp reports whether the local copy applies all that is committed within a time.
func (h *Handle) catchesUp(c *localCopy, within time.Duration) bool {
	s := h.service
	ctx, cancel := clock.CancelAfter(s.env.Life, within)
	defer cancel()
	end, err := s.host.LocalEnd(ctx, nil, h.log.Commands())
	return err == nil && replicaOf(c).Await(ctx, end) == nil
}
