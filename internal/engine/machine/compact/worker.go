package compact

import (
	"errors"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

const (
	checkEvery = 2 * time.Second
	minPause   = 20 * time.Millisecond
	// followerPatience is how long finishing a compaction pass waits for a replica that still needs
	// the segments to be removed. Without the wait, copying a busy partition's log to a new replica
	// could restart with every pass.
	followerPatience = 10 * time.Minute
	// followerStall ends the wait for lagging replicas early if none of them advances for this
	// long, as when a disk is full or hangs.
	followerStall = 4 * time.Second
)

// A Job is the worker's state for one replica. The zero value is ready to use.
type Job struct {
	Wanted  atomic.Int64          // offset up to which a caller has requested compaction
	Failure atomic.Pointer[error] // of the last attempt, or nil

	starting, erased storage.Offset // the partition's start before the running pass, and before the last finished one

	size passSize // measured on a full disk

	waitingFor   storage.Index // first entry of the pass that waits for followers
	waitingSince time.Time
	missing      storage.Index // entries that those followers lacked when they last advanced
	advanced     time.Time
}

// A Partition is a compacted partition that this node leads.
type Partition struct {
	Log
	*Job
	Replica *local.Replica
	// UseReserve sets whether a full disk accepts the partition's passes.
	UseReserve func(bool)
}

// A Worker compacts a node's partitions, one at a time.
type Worker struct {
	Env        *local.Env
	Limits     Limits
	Partitions func() []Partition
	Sending    func() bool   // reports whether this node is sending a log to another
	Wake       notify.Signal // signaled when a Job.Wanted has risen

	Passes, Failures, Copied atomic.Uint64
}

// Run compacts partitions until the context Env.Life ends.
func (w *Worker) Run() {
	for w.Env.Life.Err() == nil {
		woken := w.Wake.Wait()
		pause := checkEvery
		for _, p := range w.Partitions() {
			again, err := w.compact(p)
			w.report(p, err)
			if err == nil {
				pause = min(pause, again)
			}
		}
		_ = clock.Sleep(w.Env.Life, max(pause, minPause), woken)
	}
}

// compact finishes at most one compaction pass, and returns when to look at p again.
func (w *Worker) compact(p Partition) (again time.Duration, err error) {
	var f Facts
	for more := true; more; {
		if f, err = p.Facts(); err == nil {
			f.Erased = p.erased
			if f.Pending.Begin == 0 {
				p.starting = f.Start
			}
			more, err = w.advance(p, &f)
		}
		if err != nil {
			return 0, err
		}
	}

	pass := &f.Pending
	if pass.Begin == 0 || f.Hold < pass.Clean || f.Off || f.Unrecorded {
		return checkEvery, nil
	}

	now := time.Now()
	if p.waitingFor != pass.Begin {
		p.waitingFor = pass.Begin
		p.waitingSince = now
		p.advanced = now
	}
	missing := w.missing(p.Replica, pass.Begin)
	if missing != p.missing || w.Sending() {
		p.missing = missing
		p.advanced = now
	}

	// Wait for lagging followers, but for a limited time and only while they make progress.
	waited := now.Sub(p.waitingSince)
	if missing > 0 && waited < followerPatience && now.Sub(p.advanced) < followerStall {
		return waited, nil
	}

	term, err := p.Replica.Group.Log().Term(pass.Begin - 1)
	if err == nil {
		err = p.Propose(w.Env.Life, Command{Op: OpFinish, Revision: pass.Begin, To: pass.Cut, Term: term})
	}
	if err == nil {
		w.Passes.Add(1)
		p.erased = p.starting
	}
	return 0, err
}

// missing returns the number of entries up to entry that other replicas lack, summed over the
// replicas that seem alive.
func (w *Worker) missing(r *local.Replica, entry storage.Index) (sum storage.Index) {
	for _, p := range r.Group.Status().Progress {
		responsive := p.SinceContact >= 0 && p.SinceContact <= w.Env.PresentTicks()
		if p.Replica != r.ID && p.Match < entry && (responsive || p.Learner || w.Sending()) {
			sum += entry - p.Match
		}
	}
	return sum
}

func (w *Worker) report(p Partition, err error) {
	if err == nil || errors.Is(err, ErrStale) || !p.Replica.Leads() || w.Env.Life.Err() != nil {
		p.Failure.Store(nil)
		return
	}
	w.Failures.Add(1)
	if p.Failure.Swap(&err) == nil {
		p.Replica.Logger(w.Env.Logger).Warn("compaction failed and will be retried", zap.Error(err))
	}
}
