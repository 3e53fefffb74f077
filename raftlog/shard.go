package raftlog

import "sync"

// maxLoops is the limit of Config.Loops, and the size of round.shards.
const maxLoops = 64

// shard is the state of one of Config.Loops sets of groups. In each phase of a turn, the shards
// that have work run in parallel, and the loop waits for them. A shard then writes only its own
// fields and those of its groups, and may read those of the loop. Everything else, such as ticks,
// journal rotation and opening or closing a group, runs while the shards are idle and needs no
// lock.
type shard struct {
	index   int
	effects Effects
	out     *outbox
	commits commitDelay
	due     []dueCall // OnTurn callbacks to run before the next inbox is taken
	dirty   []*Group  // may have effects
	clean   []*Group  // reused for dirty

	writeTimes writeTimes // since the last tick

	start chan phase // to the shard's goroutine; nil until it is needed

	// Results of a parallel phase, for the loop.
	appends  []groupAppend
	deferred []func()
	panicked error
}

// groupAppend is an Append that has not been added to a journal round yet.
type groupAppend struct {
	group *Group
	Append
}

// phase is one shard's part of a step of a turn.
type phase func(*loop, *shard)

// shards holds the shards of a loop.
type shards struct {
	all      []*shard
	busy     []*shard // reused by runPhase
	parallel bool     // a phase is running on several goroutines
	running  sync.WaitGroup
}

func newShards(cfg *Config, out *frameSender) []*shard {
	all := make([]*shard, cfg.Loops)
	for i := range all {
		s := &shard{index: i, effects: Effects{scratch: new(effectsScratch)}, out: newOutbox(out, cfg.MaxFrameBytes)}
		s.commits = commitDelay{out: s.out}
		all[i] = s
	}
	return all
}

// nextShard returns the shard for a group that is being opened. Shards take turns, which spreads
// the partitions of a topic evenly. Any goroutine may call it.
func (h *Host) nextShard() *shard {
	all := h.loop.shards.all
	return all[h.opened.Add(1)%uint64(len(all))]
}

// runPhase runs p for each shard that has work, and waits for all of them. The loop's own
// goroutine takes one, so that a single busy shard costs no handoff.
func (l *loop) runPhase(hasWork func(*loop, *shard) bool, p phase) {
	ss := &l.shards
	ss.busy = ss.busy[:0]
	for _, s := range ss.all {
		if hasWork(l, s) {
			ss.busy = append(ss.busy, s)
		}
	}

	switch len(ss.busy) {
	case 0:
		return
	case 1:
		p(l, ss.busy[0])
		return
	}

	ss.parallel = true
	ss.running.Add(len(ss.busy))
	for _, s := range ss.busy[1:] {
		if s.start == nil {
			s.start = make(chan phase, 1)
			l.h.wg.Go(func() { s.run(l) })
		}
		s.start <- p
	}
	ss.busy[0].do(l, p)
	ss.running.Wait()
	ss.parallel = false

	var panicked error
	for _, s := range ss.busy {
		l.collect(s)
		if s.panicked != nil {
			panicked = s.panicked
			s.panicked = nil
		}
	}
	if panicked != nil {
		panic(panicked) // ends the turn; see safely
	}
}

// run is the goroutine of a shard.
func (s *shard) run(l *loop) {
	for p := range s.start {
		s.do(l, p)
	}
}

func (s *shard) do(l *loop, p phase) {
	defer l.shards.running.Done()
	defer recoverInto(&s.panicked, "a shard")
	p(l, s)
}

// collect carries out what s left to the loop during a parallel phase.
func (l *loop) collect(s *shard) {
	for i := range s.appends {
		l.write(s.appends[i].group, &s.appends[i].Append)
	}
	clear(s.appends)
	s.appends = s.appends[:0]

	deferred := s.deferred
	s.deferred = nil
	for _, f := range deferred {
		f()
	}
}

// write adds an Append of g to the next journal round.
func (l *loop) write(g *Group, a *Append) {
	if l.shards.parallel {
		g.shard.appends = append(g.shard.appends, groupAppend{g, *a})
		return
	}
	l.queueAppend(g, a)
	l.catchUp.noteWrite(g, a)
}

// exclusively runs f, which g needs and which changes state that all shards share. In a parallel
// phase, f runs when the phase ends. Otherwise it runs at once.
func (l *loop) exclusively(g *Group, f func()) {
	if l.shards.parallel {
		g.shard.deferred = append(g.shard.deferred, f)
		return
	}
	f()
}

// stop ends the goroutines of the shards.
func (ss *shards) stop() {
	for _, s := range ss.all {
		if s.start != nil {
			close(s.start)
		}
	}
}
