package clustertime

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
)

const (
	// tickEvery is how often a node checks whether its clock was set or the checkpoint has news.
	tickEvery = 2 * time.Second
	// pollEvery is how often it asks other nodes in any case.
	pollEvery = 10 * time.Second
	// callTimeout bounds the wait for their responses.
	callTimeout = 2 * time.Second
	// stragglers is how long a node without the time waits for more responses, once a majority
	// of the clocks agrees.
	stragglers = 100 * time.Millisecond
	// patience is how long a node without the time waits for the leader's, or for a majority of
	// the clocks, before it makes do with what it has.
	patience = 3 * time.Second
)

// A keeper is the state of Run.
type keeper struct {
	*Clock
	began  time.Time     // monotonic; when the time was first needed
	polled time.Time     // monotonic; zero if the last attempt failed
	own    instant       // the local clock at that time
	pause  time.Duration // after the last failure
	ready  func()        // closes Clock.tried
	warned bool          // of the present disagreement

	inUse     func() bool // see Run
	savedAt   time.Time   // monotonic; when this keeper last saved the line
	savedMark mark        // what had been written by then
}

// Run keeps the time until the node is closed. inUse reports whether the node measures a duration that the
// topics' metadata does not show.
func (c *Clock) Run(inUse func() bool) {
	k := &keeper{
		Clock: c,
		ready: sync.OnceFunc(func() { close(c.tried) }),
		inUse: inUse,
	}
	clock.Loop(c.env.Life, c.env.Meta.CaughtUp(), func() (next clock.Wake) {
		_, changed := c.env.Meta.Watch()
		next.After = k.tick()
		if c.resting.Load() { // a new setting of a topic may end the rest
			next.On = changed
		}
		return next
	})
}

// tick updates the line if that is due, and returns the time until the next call.
func (k *keeper) tick() time.Duration {
	if k.began.IsZero() {
		k.began = time.Now()
	}

	leader, _ := k.env.Meta.Leader()
	saved := k.checkpoint()
	if k.due(saved) {
		started := time.Now()
		own := instantOf(k.env.Clock.Now())
		k.polled = time.Time{}
		if k.update(leader, saved) {
			k.polled = started
			k.own = own
		}
	}

	r, known := k.Read()
	if known || k.impatient() {
		k.ready()
	}
	if !known {
		k.pause = backoff.Next(k.pause, time.Millisecond, tickEvery/4)
		return k.pause
	}

	why := r.Disagreement()
	if why != "" && !k.warned {
		k.env.Logger.Warn("clocks disagree; check their synchronization", zap.String("reason", why))
	}
	k.warned = why != ""
	return tickEvery
}

// synchronized reports whether the local clock is known to be right. The kernel knows only the system's.
func (k *keeper) synchronized() bool {
	return k.env.TrustClock || (k.env.Clock == clock.System() && kernelSynchronized())
}

func (k *keeper) impatient() bool { return time.Since(k.began) >= patience }

// due reports whether the line needs an update. saved may be nil.
func (k *keeper) due(saved *line) bool {
	a := k.current.Load()
	age := time.Since(k.polled)
	return a == nil || k.polled.IsZero() || age >= pollEvery ||
		(instantOf(k.env.Clock.Now())-k.own-age).Abs() > Tolerance ||
		(saved != nil && saved.revision > a.line.revision) ||
		(k.resting.Load() && k.mark() != k.savedMark)
}

// checkpoint returns the saved line, or nil. One that cannot be read must not stop the time.
func (k *keeper) checkpoint() *line {
	l, _ := k.savedLine(settingKey)
	return l
}

// update copies or corrects the line, and reports whether it got what it asked for.
func (k *keeper) update(leader raftlog.NodeID, saved *line) bool {
	leads := leader == k.env.Node
	known := k.current.Load() != nil

	if !leads {
		k.resting.Store(false) // the checkpoint is the leader's concern
	}

	nodes := k.others()
	if !leads && known {
		nodes = slices.DeleteFunc(nodes, func(n raftlog.NodeID) bool { return n != leader })
	}
	p := k.poll(k.env.Life, nodes, "", !known)

	own := k.current.Load().lineAt(p.at)
	l := own
	copied := p.newest != nil && p.newest.shared &&
		(own == nil || p.newest.revision > own.revision || (p.newest.revision == own.revision && !leads))
	if copied {
		l = new(p.newest.narrow(own, p.clocks[0].earliest))
	}
	if !leads && (l != nil || !k.impatient()) {
		if copied {
			k.current.Store(&anchor{*l, p.at})
			k.updated.Broadcast()
		}
		return copied
	}

	if _, enough := p.majority(); !enough && l == nil && (saved == nil || !k.impatient()) {
		return false
	}

	p.synchronized = k.synchronized()
	p.uptime = uptimeOf(k.env.Clock)
	p.measures = true
	p.past = k.lastRestore()
	next := advance(l, saved, p.vote, leads)
	if l != nil && (next.wall().earliest-l.wall().earliest).Abs() > Tolerance {
		k.env.Logger.Warn("the cluster's time of day was set; durations are not affected",
			zap.Duration("by", next.wall().earliest-l.wall().earliest))
	}
	k.current.Store(&anchor{next, p.at})
	k.updated.Broadcast()
	voted := next.agreed || next.spread > 0
	k.ready()
	if !leads {
		return voted
	}

	written := k.mark()
	if k.mayRest(&next, saved, written) {
		k.resting.Store(true)
		return voted
	}

	// The rest ends only after the save, because EndRest promises a recent checkpoint.
	defer k.resting.Store(false)
	if k.save(k.env.Life, next.checkpoint(p.vote)) != nil {
		return false
	}
	k.savedAt = p.at
	k.savedMark = written
	return voted
}

// advance returns the line that follows from a vote. The running line and the saved one may be nil.
func advance(running, saved *line, v vote, leads bool) (next line) {
	switch {
	case running != nil:
		next = running.with(v.past)
	case saved != nil:
		next = saved.with(v.past).resume(v)
		running = nil
	default:
		next = begin(v)
	}

	next.shared = true
	next = next.correct(v)
	if !leads {
		return next
	}

	if running == nil || next.differs(running) {
		next.revision++
	}
	if saved != nil && saved.revision > next.revision { // no node that runs has that line
		next.revision = saved.revision + 1
	}
	return next
}

// others returns the other members that are not dead.
func (c *Clock) others() (nodes []raftlog.NodeID) {
	for _, m := range c.env.Meta.Members() {
		if m.Node != c.env.Node && !m.Liveness.Dead {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// A poll holds what the nodes said, as of a moment before they were asked.
type poll struct {
	vote
	at     time.Time // monotonic
	newest *line     // with the highest revision, or nil
}

// poll asks nodes for their clocks and lines. In a hurry, it ends with the first shared line, or
// shortly after a majority of the clocks has agreed.
func (c *Clock) poll(ctx context.Context, nodes []raftlog.NodeID, topic string, hurry bool) poll {
	own := instantOf(c.Clock.Now())
	p := poll{vote: vote{clocks: []span{{own, own}}, nodes: len(nodes) + 1}, at: time.Now()}

	ctx, cancel := clock.CancelAfter(ctx, callTimeout)
	defer cancel()
	request := encodeRequest(topic)
	var (
		calls sync.WaitGroup
		mu    sync.Mutex
		last  *time.Timer // ends the wait for stragglers
	)

	for _, node := range nodes {
		calls.Go(func() {
			response, err := c.env.Peers.Call(ctx, node, wire.MethodTime, request)
			if err != nil {
				return
			}
			took := time.Since(p.at)
			there, l, err := decodeResponse(response)
			if err != nil {
				return
			}

			mu.Lock()
			defer mu.Unlock()
			p.clocks = append(p.clocks, span{instantOf(there) - took, instantOf(there) + time.Millisecond})
			if l != nil && (p.newest == nil || l.revision > p.newest.revision) {
				l.steady.earliest -= took
				p.newest = l
			}

			s, ok := p.majority()
			if hurry && l != nil && l.shared {
				cancel()
			} else if hurry && ok && s.width() <= Tolerance && last == nil {
				last = time.AfterFunc(stragglers, cancel)
			}
		})
	}

	calls.Wait()
	if last != nil {
		last.Stop()
	}
	return p
}
