package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/shortage"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/wire"
)

const (
	// FillSilence is how long a fill waits for the next bytes before it takes its
	// sender for gone: longer than the largest batch takes at the least budget.
	FillSilence = 30 * time.Second
	// FillFutile is how long a fill goes on without getting anything. The leader
	// asks for it again, if it is still needed.
	FillFutile = 2 * time.Minute
	// maxStorePause bounds the pause after data was received but could not be stored.
	maxStorePause = 8 * time.Second
)

// Fill is a replica's log on its way here, from one node after the other until
// it is whole. Its fields may be used once Run has returned.
//
//	OnBehind ──► fill: stream ──► staged log ──► reconciler: reset frame,
//	(leader)     verified, paced  beside the     replica opened again
//	                              replica's own
type Fill struct {
	svc   *Service
	r     *local.Replica
	buf   []byte
	state []byte // side file, as far as it came

	unstored bool // data that came in this round could not be stored

	staged *storage.StagedLog // nil: nothing yet
	start  storage.Index      // that staged begins behind
	Cut    wire.FillCut       // that staged reaches, if Run returned nil
	Begin  storage.Begin      // the reset that makes staged the replica's log
	Given  bool               // the reset was handed over: staged may be the replica's by now

	Got atomic.Int64 // bytes
}

// NewFill prepares to copy a log to r.
func (svc *Service) NewFill(r *local.Replica) *Fill { return &Fill{svc: svc, r: r} }

// Run asks the leader's node, then those of the other replicas, round after
// round, as long as bytes come.
func (f *Fill) Run(ctx context.Context, leader storage.NodeID) error {
	var b backoff.Request
	since := f.svc.Env.Clock.Now()
	got, pause := int64(0), time.Duration(0)
	for {
		var last error
		for _, node := range f.senders(leader) {
			err := f.from(ctx, node)
			if err == nil || errors.Is(err, ErrNoFill) || local.ForeignMarker(err) != nil {
				return err // of the last, whoever sends: the directory is another one
			}
			if ctx.Err() != nil {
				return raftlog.Retry(context.Cause(ctx))
			}
			f.Log().Debug("a fill was interrupted", zap.Stringer("from", node), zap.Error(err))
			if last = err; f.unstored && shortage.Is(err) {
				break // another sender would not help
			}
		}
		now := f.svc.Env.Clock.Now()
		if n := f.Got.Load(); n > got {
			got, since = n, now
		}
		if now.Sub(since) >= FillFutile {
			return raftlog.Retry(fmt.Errorf("topic: nothing came for %v: %w", FillFutile, cmp.Or(last, wire.ErrNoReplica)))
		}
		if f.unstored {
			f.unstored, pause = false, backoff.Next(pause, backoff.MaxRequest, maxStorePause)
			_ = clock.Sleep(ctx, f.svc.Env.Clock, pause, nil) // the next round checks ctx
		} else {
			b.Wait(ctx, f.svc.Env.Clock, nil)
		}
	}
}

// ErrNoFill is the end of a fill that is not, or no longer, of any use.
var ErrNoFill = errors.New("topic: the replica needs no fill")

// senders are the nodes that may have the partition, but for this one.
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

// from gets what is missing from one node.
func (f *Fill) from(ctx context.Context, node storage.NodeID) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := f.svc.Env.Clock.NewTimer(FillSilence)
	defer watchdog.Stop()
	defer watch(ctx, watchdog.C(), func() { cancel(errSenderSilent) })()
	s, err := f.svc.Env.Peers.OpenStream(ctx, node, wire.MethodFill)
	if err != nil {
		return err
	}
	defer s.Close()
	request := wire.FillRequest{Address: f.r.Address, Group: f.r.Where().Group, Replica: f.r.ID}
	if f.staged != nil {
		request.Next = f.staged.Next()
	}
	if _, err := s.Write(request.Encode()); err != nil {
		return err
	}
	for first := true; ; first = false {
		kind, body, err := wire.ReadFill(s, f.buf)
		f.buf = body[:0]
		if err != nil {
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			return err
		}
		watchdog.Reset(FillSilence)
		if first != (kind == wire.FillIsCut) && kind != wire.FillRefused {
			return wire.Malformed("a fill's message of kind %d out of its order", kind)
		}
		if end, err := f.take(ctx, kind, body); err != nil || end {
			return err
		}
	}
}

var errSenderSilent = errors.New("topic: the sender of a fill is silent")

// watch calls f when the timer goes off, until ctx ends. The function that it
// returns waits for that.
func watch(ctx context.Context, timer <-chan time.Time, f func()) (wait func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		select {
		case <-timer:
			f()
		case <-ctx.Done():
		}
	}()
	return func() { cancel(); <-ended }
}

// take takes one message in; true: it was the last.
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
				f.Drop()
			}
			return false, err
		}
		f.r.Copied.Store(f.Got.Add(int64(len(body))))
		f.svc.FilledIn.Add(uint64(len(body)))
		return false, f.svc.In.Take(ctx, len(body))
	case wire.FillState:
		if len(f.state)+len(body) > storage.MaxAux {
			return false, wire.Malformed("a fill's producer state of more than %d bytes", storage.MaxAux)
		}
		f.state = append(f.state, body...)
		return false, nil
	}
	err = f.finish()
	f.unstored = f.unstored || err != nil
	return true, err
}

// begins looks at what a sender has, and stages what follows. That this replica
// could not take it is seen before any of it comes.
func (f *Fill) begins(ctx context.Context, cut wire.FillCut) error {
	st, err := f.durable(ctx)
	if err != nil {
		return err
	}
	f.Cut, f.state = cut, nil
	if f.staged != nil && cut.First != f.staged.Next() {
		f.Drop() // the log there begins behind what came: all of it is another log now
		return raftlog.Retry(wire.Malformed("a fill that goes on with entry %d, not where it stopped", cut.First))
	}
	reset := f.Begin.Reset
	if f.staged == nil {
		for reset == 0 || reset == st.Log.Reset {
			reset = f.svc.Env.Rand()
		}
	}
	held, err := raftlog.CheckReset(st, storage.Begin{Reset: reset, Index: cut.Last, Term: cut.LastIn, NextOffset: cut.Next, Conf: cut.Conf})
	switch {
	case err != nil:
		return err // another one may have more
	case held && f.r.Group != nil: // one that is lost holds nothing
		return fmt.Errorf("%w: it holds entry %d", ErrNoFill, cut.Last)
	case f.staged != nil && cut.Aux < f.start && cut.Start.Index < f.start:
		f.Drop() // its producer state is of before what is staged here begins with
		return raftlog.Retry(wire.Malformed("a fill with the producer state of entry %d, behind a log that begins with entry %d", cut.Aux, f.start+1))
	case f.staged != nil:
		return nil
	case cut.First != cut.Start.Index+1:
		return wire.Malformed("a fill that begins with entry %d of a log that begins with %d", cut.First, cut.Start.Index+1)
	}
	f.staged, err = f.svc.Env.Store.StageLog(st, reset, cut.Start)
	if err == nil {
		f.Begin.Reset, f.start = reset, cut.Start.Index
	}
	return err
}

// durable is what the replica is known to have: of one that is not open, since it has
// lost its log, without its tail.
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

// finish makes what came durable.
func (f *Fill) finish() error {
	cut := &f.Cut
	switch {
	case f.staged.Next() != cut.Last+1:
		return wire.Malformed("a fill that ends before entry %d, not behind %d", f.staged.Next(), cut.Last)
	case (cut.Aux != 0) != (len(f.state) > 0):
		return wire.Malformed("a fill with %d bytes of producer state as of entry %d", len(f.state), cut.Aux)
	}
	if cut.Aux != 0 {
		index, err := f.svc.CheckSnapshot(f.state, f.r.Incarnation)
		if err == nil && index != cut.Aux {
			err = wire.Malformed("a fill whose producer state is of entry %d, not %d", index, cut.Aux)
		}
		if err != nil {
			return err
		}
		if err := f.staged.WriteAux(cut.Aux, f.state); err != nil {
			f.Drop()
			return err
		}
	}
	// The first sender may have had more than the last one, of which the copy is to
	// be: what removed the rest lies between its entries, and is not applied here.
	err := f.staged.TrimTo(cut.Start)
	var begin storage.Begin
	if err == nil {
		begin, err = f.staged.Finish()
	}
	if err == nil && (begin.Index != cut.Last || begin.Term != cut.LastIn || begin.NextOffset != cut.Next) {
		err = wire.Malformed("a fill up to entry %d of term %d and offset %d ends at %d, %d and %d",
			cut.Last, cut.LastIn, cut.Next, begin.Index, begin.Term, begin.NextOffset)
	}
	if err != nil {
		f.Drop()
		return err
	}
	begin.Conf = cut.Conf
	f.Begin, f.state, f.buf = begin, nil, nil
	return nil
}

// Drop removes what came so far, unless it may be the replica's log by now.
func (f *Fill) Drop() {
	if f.staged == nil || f.Given {
		return
	}
	if err := f.staged.Abandon(); err != nil {
		f.Log().Warn("what is left of a fill could not be removed; it is when the replica is opened again", zap.Error(err))
	}
	f.staged, f.Begin = nil, storage.Begin{}
}

// Log returns the logger of the replica.
func (f *Fill) Log() *zap.Logger { return f.r.Logger(f.svc.Env.Logger) }
