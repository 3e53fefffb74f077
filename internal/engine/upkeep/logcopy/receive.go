package logcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// FillSilence is how long a log copy waits for data before it abandons the sender.
	FillSilence = 30 * time.Second
	// FillFutile is how long a log copy keeps trying without progress. The leader triggers a new
	// one if it is still needed.
	FillFutile = 2 * time.Minute
	// maxStorePause bounds the pause after data was received but could not be stored.
	maxStorePause = 8 * time.Second
)

// Fill copies a log from other replicas into a temporary (staged) log next to the replica's own.
// The reconciler then replaces the replica's log with it (a reset) and reopens the replica. The
// fields may be used once Run has returned.
type Fill struct {
	svc   *Service
	r     *local.Replica
	buf   []byte
	state []byte // the snapshot bytes received so far

	previous storage.Index // the entry after the last one of a copy that finished just before this one, or 0
	unstored bool          // data received in this round of senders could not be stored

	staged *storage.StagedLog // nil until a sender has described its log
	start  storage.Index      // start index of staged
	Cut    wire.FillCut       // describes the end of staged, if Run returned nil
	Begin  storage.Begin      // the reset that makes staged the replica's log
	Given  bool               // the reset was submitted, so staged may now be the replica's log

	Got atomic.Int64 // bytes received, or kept from before a restart
}

// NewFill prepares to copy a log to r.
func (svc *Service) NewFill(r *local.Replica) *Fill { return &Fill{svc: svc, r: r} }

// Run copies the log. It tries the leader's node and then the other replicas, in rounds, as long as
// it makes progress or waits for a busy sender.
func (f *Fill) Run(ctx context.Context, leader storage.NodeID) error {
	f.previous = f.svc.histories.begin(f.r)
	err := f.run(ctx, leader)

	var next storage.Index
	if err == nil {
		next = f.Cut.Last + 1
	}
	f.svc.histories.end(f.r, next)
	return err
}

func (f *Fill) run(ctx context.Context, leader storage.NodeID) error {
	var b backoff.Request
	since := time.Now()
	got := int64(0)
	pause := time.Duration(0)

	for ctx.Err() == nil {
		var last error
		var busy bool
		for _, node := range f.senders(leader) {
			err := f.from(ctx, node)
			if err == errResumed {
				err = f.from(ctx, node)
			}
			if err == nil || errors.Is(err, ErrNoFill) || local.ForeignMarker(err) != nil {
				return err // trying another sender would give the same result
			}
			if ctx.Err() != nil {
				return raftlog.Retry(context.Cause(ctx))
			}

			f.Log().Debug("log copy was interrupted", zap.Stringer("from", node), zap.Error(err))
			last = err
			busy = busy || errors.Is(err, raftlog.ErrOverloaded)
			if f.unstored && shortage.Is(err) {
				break // another sender would not help
			}
		}

		// Data that could not be stored is no progress, however often it arrives.
		if f.unstored && f.staged == nil {
			f.Got.Store(0)
		}

		now := time.Now()
		if n := f.Got.Load(); n > got {
			got = n
			since = now
		}

		// A sender serves only a few copies at a time, and large ones take minutes. Waiting for them counts as
		// progress, or this copy and its move would be given up, with all that they have received.
		if busy && !f.unstored {
			f.r.Queued.Add(1)
			since = now
		}

		if now.Sub(since) >= FillFutile {
			return raftlog.Retry(fmt.Errorf("topic: log copy made no progress for %v: %w", FillFutile, cmp.Or(last, wire.ErrNoReplica)))
		}

		if f.unstored {
			f.unstored = false
			pause = backoff.Next(pause, backoff.MaxRequest, maxStorePause)
			_ = clock.Sleep(ctx, pause, nil) // the next round checks ctx
		} else {
			b.Wait(ctx, nil)
		}
	}
	return raftlog.Retry(context.Cause(ctx))
}

// ErrNoFill reports that the replica does not need the copy.
var ErrNoFill = errors.New("topic: the replica needs no log copy")

// senders returns the other nodes that may have the partition.
func (f *Fill) senders(leader storage.NodeID) []storage.NodeID {
	var nodes []storage.NodeID
	if leader != 0 {
		nodes = append(nodes, leader)
	}
	for _, a := range f.r.Where().Replicas {
		if a.Node != f.svc.Env.Node && a.Node != leader {
			nodes = append(nodes, a.Node)
		}
	}
	return nodes
}

// from copies the rest of the log from one node.
func (f *Fill) from(ctx context.Context, node storage.NodeID) error {
	request := wire.FillRequest{Address: f.r.Address, Group: f.r.Where().Group, Replica: f.r.ID}
	if f.staged != nil {
		request.Next = f.staged.Next()
	}

	var polling sync.WaitGroup
	defer polling.Wait()
	polls, stop := context.WithCancel(ctx)
	defer stop()
	extra := new(credit)
	polling.Go(func() { f.pollGrowth(polls, node, extra) })

	return f.svc.request(ctx, node, wire.MethodFill, request, FillSilence, extra, func(s io.Reader) error { return f.receive(ctx, s) })
}

// receive handles the messages of one sender.
func (f *Fill) receive(ctx context.Context, s io.Reader) error {
	// A part of a message counts as progress, or a slow move would be canceled as stuck.
	partial := 0
	counted := readerFunc(func(b []byte) (int, error) {
		n, err := s.Read(b)
		partial += n
		f.r.Copied.Store(f.Got.Load() + int64(len(f.state)+partial))
		return n, err
	})

	for first := true; ; first = false {
		kind, body, err := wire.ReadFill(counted, f.buf)
		f.buf = body[:0]
		partial = 0
		if err != nil {
			return err
		}

		// The cut must be the first message and must not be repeated. A refusal may come at any time.
		if first != (kind == wire.FillIsCut) && kind != wire.FillRefused {
			return wire.Malformed("log copy message of kind %d is out of order", kind)
		}
		if end, err := f.take(ctx, kind, body); err != nil || end {
			return err
		}
	}
}

// take handles one message, and reports whether it was the last.
func (f *Fill) take(ctx context.Context, kind byte, body []byte) (end bool, err error) {
	switch kind {
	case wire.FillRefused:
		return false, f.svc.Env.Peers.StreamError(body)

	case wire.FillIsCut:
		cut, err := wire.DecodeFillCut(body)
		if err == nil {
			err = f.begins(ctx, cut)
		}
		return false, err

	case wire.FillFrames:
		if err := f.staged.Append(body); err != nil {
			f.unstored = true
			if f.staged.Err() != nil {
				f.discard()
			}
			return false, err
		}
		f.Got.Add(int64(len(body)))
		f.svc.FilledIn.Add(uint64(len(body)))
		return false, nil

	case wire.FillState:
		if len(f.state)+len(body) > storage.MaxAux {
			return false, wire.Malformed("log copy with a state snapshot of more than %d bytes", storage.MaxAux)
		}
		f.state = append(f.state, body...)
		return false, nil
	}

	err = f.finish()
	f.unstored = f.unstored || err != nil
	return true, err
}

// begins checks a sender's description of its log before any frames arrive, and prepares the
// staged log.
func (f *Fill) begins(ctx context.Context, cut wire.FillCut) error {
	st, err := f.durable(ctx)
	if err != nil {
		return err
	}

	f.Cut = cut
	f.state = nil
	if f.staged != nil && cut.First != f.staged.Next() {
		f.discard() // the sender has trimmed past the staged entries
		f.svc.histories.overtaken(f.r)
		return raftlog.Retry(wire.Malformed("log copy resumes at entry %d, not where it stopped", cut.First))
	}

	held, err := raftlog.CheckReset(st, storage.Begin{
		Reset:      st.Log.Reset%2 + 1, // any new ID will do for the check
		Index:      cut.Last,
		Term:       cut.LastIn,
		NextOffset: cut.Next,
		Conf:       cut.Conf,
	})
	switch {
	case err != nil:
		return err // another sender may have more
	case held && f.r.Group != nil: // a replica that lost its log has no entries
		return fmt.Errorf("%w: it holds entry %d", ErrNoFill, cut.Last)
	case f.staged != nil && cut.Aux < f.start && cut.Start.Index < f.start:
		f.discard() // the sender's snapshot predates the staged log
		return raftlog.Retry(wire.Malformed("log copy has a state snapshot at entry %d, but starts at entry %d", cut.Aux, f.start+1))
	case f.staged != nil:
		return nil
	case cut.First != cut.Start.Index+1:
		return wire.Malformed("log copy starts at entry %d, but its log at %d", cut.First, cut.Start.Index+1)
	}

	// The previous copy has finished, but the log was trimmed before raft could send the rest.
	if f.previous != 0 && cut.First > f.previous {
		f.svc.histories.overtaken(f.r)
	}
	f.previous = 0

	return f.stage(ctx, st)
}

// errResumed means that the sender must be asked again, for the rest of a copy from before a restart.
var errResumed = errors.New("topic: the log copy resumes")

// stage prepares the staged log for f.Cut.
func (f *Fill) stage(ctx context.Context, st storage.ReplicaState) (err error) {
	before := f.Got.Load()
	f.staged, err = f.svc.Env.Store.ResumeLog(st, f.Cut.Start, f.Cut.Last, func(verified int64) error {
		f.Got.Store(before + verified)
		f.r.Copied.Store(before + verified)
		return ctx.Err()
	})
	if err != nil {
		return err
	}

	f.start = f.Cut.Start.Index
	if f.staged.Next() == f.Cut.First {
		return nil
	}
	f.Log().Info("resuming log copy", zap.Uint64("from", uint64(f.staged.Next())), zap.Int64("bytes", f.Got.Load()-before))
	return errResumed
}

// durable returns the replica's durable state. If the replica is closed because its log was lost,
// the state omits the end of the log.
func (f *Fill) durable(ctx context.Context) (storage.ReplicaState, error) {
	if f.r.Group != nil {
		return f.r.Group.State(ctx)
	}
	for _, st := range f.svc.Env.Host.Replicas() {
		if st.Replica == f.r.ID {
			return st, nil
		}
	}
	return storage.ReplicaState{}, wire.ErrNoReplica
}

// finish validates the copy and makes it durable.
func (f *Fill) finish() error {
	cut := &f.Cut
	switch {
	case f.staged.Next() != cut.Last+1:
		return wire.Malformed("log copy ends before entry %d, want it to include %d", f.staged.Next(), cut.Last)
	case (cut.Aux != 0) != (len(f.state) > 0):
		return wire.Malformed("log copy has %d bytes of state snapshot for entry %d", len(f.state), cut.Aux)
	}

	if cut.Aux != 0 {
		index, err := f.svc.CheckSnapshot(f.state, f.r.Incarnation)
		if err == nil && index != cut.Aux {
			err = wire.Malformed("log copy's state snapshot has index %d, want %d", index, cut.Aux)
		}
		if err != nil {
			return err
		}
		if err := f.staged.WriteAux(cut.Aux, f.state); err != nil {
			f.discard()
			return err
		}
	}

	// The staged log may start earlier than the last sender's, if another sender began it. The
	// entry that trims that prefix was copied but is not applied here, so trim explicitly.
	err := f.staged.TrimTo(cut.Start)
	var begin storage.Begin
	if err == nil {
		begin, err = f.staged.Finish()
	}
	if err == nil && (begin.Index != cut.Last || begin.Term != cut.LastIn || begin.NextOffset != cut.Next) {
		err = wire.Malformed("log copy should end at entry %d, term %d, offset %d, but ends at %d, %d, %d",
			cut.Last, cut.LastIn, cut.Next, begin.Index, begin.Term, begin.NextOffset)
	}
	if err != nil {
		f.discard()
		return err
	}

	begin.Conf = cut.Conf
	f.Begin = begin
	f.state = nil
	f.buf = nil
	return nil
}

// Drop removes the staged log, unless it may already be the replica's log. A node that is closing
// keeps it, to resume the copy.
func (f *Fill) Drop() {
	if f.svc.Env.Life.Err() == nil {
		f.discard()
	}
}

func (f *Fill) discard() {
	if f.staged == nil || f.Given {
		return
	}
	if err := f.staged.Abandon(); err != nil {
		f.Log().Warn("failed to remove partial log copy; will retry when the replica is reopened", zap.Error(err))
	}
	f.staged = nil
	f.Begin = storage.Begin{}
}

// Log returns the logger of the replica.
func (f *Fill) Log() *zap.Logger { return f.r.Logger(f.svc.Env.Logger) }
