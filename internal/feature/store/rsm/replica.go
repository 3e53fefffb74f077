package rsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Config configures a Replica.
type Config struct {
	// SnapshotBytes is the least growth of the log between snapshots. The default is 8 MiB.
	SnapshotBytes int64
	// Serve, if not nil, is started whenever the replica has caught up. Restore waits for it to
	// return.
	Serve func(context.Context)
	// HostFormat says that the host defines the format of snapshots. No cluster version then ensures that
	// all nodes can read what this one writes.
	HostFormat bool
	// Compacting has room for one value, and is shared by the replicas of a node. If it is nil, the topic is
	// never compacted; see compact.go.
	Compacting chan struct{}
}

// A Replica applies a log to a Machine on one node. It is safe for concurrent use.
type Replica[R any] struct {
	log           *Log
	reader        reader   // for the goroutine that applies entries
	dueLoad       *marker  // the load that this goroutine has reached and must restore next, or nil
	fallback      fallback // of this goroutine
	machine       Machine[R]
	durable       Durable // nil unless machine implements Durable
	serve         func(context.Context)
	snapshotBytes int64
	hostFormat    bool
	session       uint64
	logger        *zap.Logger
	site          *hostcall.Site
	turns         *problem.Calls // of applySome

	lifetime     context.Context // ends when the replica is asked to stop, or has stopped
	stop         context.CancelCauseFunc
	done         chan struct{}
	snapshotWake chan struct{}
	loadWake     chan struct{} // a load has begun or failed
	snapshotting chan struct{} // has a value while a snapshot is written
	compacting   chan struct{} // see Config.Compacting

	snapshots, snapshotFailures, restores atomic.Uint64

	markerApplied atomic.Pointer[time.Time] // when this replica last applied the marker of a snapshot, or nil

	census    atomic.Pointer[census] // nil until the first check
	mustCover atomic.Int64           // a snapshot is due until one has the entries below this offset

	logBytes        atomic.Int64  // progress.bytes as of the last commit, for those who must not wait for Apply
	snapshotCallers atomic.Int64  // calls of Snapshot in progress
	restoredBytes   atomic.Uint64 // that the machine has read from snapshots

	// state guards the machine. Only the goroutine that applies entries changes its fields.
	state struct {
		machineLock
		position position
		readable bool
	}

	mu struct {
		sync.Mutex
		applied  storage.Offset // of the next entry
		service  *service       // nil while the replica catches up
		err      error          // why it stopped
		changed  notify.Signal
		sequence uint64
		waiters  map[uint64]*waiter[R]
	}
}

// A service is the period in which a replica serves, from catching up until the next Restore.
type service struct {
	lifetime context.Context
	calls    sync.WaitGroup
}

type result[R any] struct {
	sequence uint64
	value    R
	err      error
	rejected bool // err comes from the machine
}

// A waiter is a local proposal that waits for its result.
type waiter[R any] struct {
	offset storage.Offset // math.MaxInt64 until it is known
	done   chan struct{}
	result[R]
}

// Start starts to apply l to m, until Stop is called, the node closes or an error occurs.
func Start[R any](l *Log, m Machine[R], cfg Config) *Replica[R] {
	r := &Replica[R]{
		log:           l,
		reader:        l.newReader(),
		machine:       m,
		serve:         cfg.Serve,
		snapshotBytes: cmp.Or(cfg.SnapshotBytes, 8<<20),
		hostFormat:    cfg.HostFormat,
		compacting:    cfg.Compacting,
		session:       l.env.Rand() | 1,
		logger:        l.env.Logger.With(zap.String("topic", l.topic.Name)),
		done:          make(chan struct{}),
		snapshotWake:  make(chan struct{}, 1),
		loadWake:      make(chan struct{}, 1),
		snapshotting:  make(chan struct{}, 1),
	}
	r.state.machineLock = newMachineLock()
	r.durable, _ = m.(Durable)
	r.site = hostcall.NewSite(r.logger, "state machine")
	r.turns = l.env.Problems.Calls(problem.Subject{Worker: "state machine " + l.topic.Name, Topic: l.topic.Name}, applyLimit)
	r.mu.waiters = map[uint64]*waiter[R]{}

	r.lifetime, r.stop = context.WithCancelCause(l.env.Life)
	go func() {
		err := fmt.Errorf("%w: it ended its goroutine", ErrFailed) // stays if the machine calls runtime.Goexit
		defer func() { r.finish(r.lifetime, err) }()
		err = r.follow(r.lifetime)
	}()
	return r
}

func (r *Replica[R]) finish(ctx context.Context, err error) {
	switch {
	case errors.Is(err, ErrFailed), ctx.Err() == nil && !errors.Is(err, topic.ErrTopicDeleted) && !errors.Is(err, ErrPosition):
		r.logger.Error("a state machine has stopped on this node", zap.Error(err))
	case ctx.Err() != nil || r.log.env.Life.Err() != nil:
		err = r.closedError()
	}

	r.mu.Lock()
	r.mu.err = err
	r.mu.changed.Broadcast()
	r.mu.Unlock()
	r.stop(nil) // after the error is set, so that the calls that this interrupts report it
	close(r.done)
}

// closedError returns the error of a replica that was stopped by its owner or by its node.
func (r *Replica[R]) closedError() error {
	if r.log.env.Life.Err() != nil {
		return raftlog.Retry(ext.Ended(r.log.env.Life))
	}
	return ErrClosed
}

// stopReason is like Err, but also returns an error while a stop waits for the machine's code.
func (r *Replica[R]) stopReason() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopReasonLocked()
}

func (r *Replica[R]) stopReasonLocked() error {
	if r.mu.err == nil && r.lifetime.Err() != nil {
		return r.closedError()
	}
	return r.mu.err
}

// untilStop calls f with a context that also ends when the replica is asked to stop.
func (r *Replica[R]) untilStop(ctx context.Context, f func(context.Context) error) error {
	if ctx == nil {
		return topic.ErrNoContext
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.lifetime, cancel)()

	if err := f(ctx); err != nil {
		return r.callError(err)
	}
	return nil
}

// Stop asks the replica to stop.
func (r *Replica[R]) Stop() { r.stop(nil) }

// Done returns a channel that is closed when the replica has stopped and makes no more
// calls of its machine.
func (r *Replica[R]) Done() <-chan struct{} { return r.done }

// Err returns why the replica stopped, or nil.
func (r *Replica[R]) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.err
}

// retry repeats f until it succeeds, is refused or ctx ends.
func (r *Replica[R]) retry(ctx context.Context, f func() error) error {
	return request.Retrier{Again: request.NotRefused}.Do(ctx, f)
}

// beginService admits reads and starts the background work. The result ends both.
func (r *Replica[R]) beginService(ctx context.Context) (end func()) {
	lifetime, cancel := context.WithCancel(ctx)
	s := &service{lifetime: lifetime}
	r.setService(s)
	s.calls.Go(func() { r.takeSnapshots(lifetime) })
	s.calls.Go(func() { r.eraseLog(lifetime) })
	s.calls.Go(func() { r.cleanUpLoads(lifetime) })
	if r.compacting != nil {
		s.calls.Go(func() { r.compactLog(lifetime) })
	}
	if r.serve != nil {
		s.calls.Go(func() { r.site.Run(func() { r.serve(lifetime) }) })
	}
	return func() {
		r.setService(nil)
		cancel()
		s.calls.Wait()
	}
}

func (r *Replica[R]) setService(s *service) {
	r.state.Lock()
	r.state.readable = s != nil
	r.state.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.service = s
	r.mu.changed.Broadcast()
}

// publish reports that the entries below next have been applied or restored.
func (r *Replica[R]) publish(next storage.Offset, results []result[R]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, res := range results {
		r.resolve(res)
	}
	if r.mu.service == nil { // a restored snapshot may have skipped some waiters' commands
		for sequence, w := range r.mu.waiters {
			if w.offset < next {
				r.resolve(result[R]{sequence: sequence, err: ErrResultLost})
			}
		}
	}
	r.mu.applied = next
	r.mu.changed.Broadcast()
}

// resolve gives a waiter its result, if it still waits. r.mu is locked.
func (r *Replica[R]) resolve(res result[R]) {
	if w := r.mu.waiters[res.sequence]; w != nil {
		delete(r.mu.waiters, res.sequence)
		w.result = res
		close(w.done)
	}
}

// Propose commits a command and returns the result of applying it. rejected reports
// whether err comes from the machine.
func (r *Replica[R]) Propose(ctx context.Context, command []byte) (value R, rejected bool, err error) {
	return r.propose(ctx, envelope{kind: kindCommand}, command)
}

// propose commits a command of the host, unless that is shed under overload.
func (r *Replica[R]) propose(ctx context.Context, e envelope, command []byte) (value R, rejected bool, err error) {
	ticket, err := r.log.limiter.Admit(ctx)
	if err != nil {
		return value, false, err
	}

	value, rejected, err = r.proposeAdmitted(ctx, e, command)
	if rejected { // the command has passed through the log like any other
		ticket.Done(nil)
	} else {
		ticket.Done(err)
	}
	return value, rejected, err
}

func (r *Replica[R]) proposeAdmitted(ctx context.Context, e envelope, command []byte) (value R, rejected bool, err error) {
	w := &waiter[R]{offset: math.MaxInt64, done: make(chan struct{})}
	r.mu.Lock()
	r.mu.sequence++
	sequence := r.mu.sequence
	if err = r.stopReasonLocked(); err == nil {
		r.mu.waiters[sequence] = w
	}
	r.mu.Unlock()
	if errors.Is(err, topic.ErrTopicDeleted) {
		request.Account(r.log.env.Problems, r.log.topic.Name, topic.ErrTopicDeleted)
	}
	if err != nil {
		return value, false, err
	}

	e.proposal = proposal{r.session, sequence}
	offset, hold, err := r.log.append(ctx, e, command)
	defer hold.Release()
	if err == nil {
		err = r.awaitResult(ctx, w, sequence, offset)
	} else {
		err = r.callError(err)
	}

	if err != nil {
		r.mu.Lock()
		delete(r.mu.waiters, sequence)
		r.mu.Unlock()
	}
	if notify.Closed(w.done) {
		return w.value, w.rejected, w.err
	}
	return value, false, err
}

// callError replaces the error of a call by the reason why the replica has stopped, if it has.
func (r *Replica[R]) callError(err error) error {
	stopped := r.stopReason()
	if stopped != nil && request.IsUnknown(err) { // the owner has closed the log
		return raftlog.Unknown(wire.WithoutOutcome(stopped))
	}
	return cmp.Or(stopped, err)
}

// appendControl commits an entry that is no command, and returns the progress at some time after it.
// That shows the entry's effect even if the replica has skipped it by restoring a snapshot.
func (r *Replica[R]) appendControl(ctx context.Context, e envelope, value []byte) (progress, error) {
	if err := r.stopReason(); err != nil {
		return progress{}, err
	}

	offset, hold, err := r.log.append(ctx, e, value)
	hold.Release()
	if err != nil {
		return progress{}, r.callError(err)
	}

	p, err := r.awaitProgress(ctx, offset+1)
	if err != nil {
		return progress{}, raftlog.Unknown(err)
	}
	return p, nil
}

// awaitProgress returns the progress once the entries below next are applied.
func (r *Replica[R]) awaitProgress(ctx context.Context, next storage.Offset) (p progress, err error) {
	err = r.Read(ctx, next, func() { p = r.state.position.progress })
	return p, err
}

// currentProgress returns the progress once everything that was committed before the call is applied.
func (r *Replica[R]) currentProgress(ctx context.Context) (progress, error) {
	end, err := r.EndUnlessStopped(ctx)
	if err != nil {
		return progress{}, err
	}
	return r.awaitProgress(ctx, end)
}

func (r *Replica[R]) awaitResult(ctx context.Context, w *waiter[R], sequence uint64, offset storage.Offset) error {
	r.mu.Lock()
	w.offset = offset
	if offset < r.mu.applied {
		r.resolve(result[R]{sequence: sequence, err: ErrResultLost}) // unless it has its result
	}
	r.mu.Unlock()

	select {
	case <-w.done:
		return nil
	case <-r.done:
		return raftlog.Unknown(wire.WithoutOutcome(r.Err()))
	case <-ctx.Done():
		return raftlog.UnknownCause(ctx)
	}
}

// enter waits until the replica serves and has applied the entries below next. It gives up
// when stop, which may be nil, is closed. The caller must call calls.Done on the result.
func (r *Replica[R]) enter(ctx context.Context, stop <-chan struct{}, next storage.Offset) (*service, error) {
	if ctx == nil {
		return nil, topic.ErrNoContext
	}

	for ctx.Err() == nil {
		r.mu.Lock()
		s := r.mu.service
		err := r.stopReasonLocked()
		if s != nil && r.mu.applied >= next {
			s.calls.Add(1) // under the lock, so that the end of the service waits for this call
			r.mu.Unlock()
			return s, nil
		}
		changed := r.mu.changed.Wait()
		r.mu.Unlock()
		if err != nil {
			return nil, err
		}

		select {
		case <-changed:
		case <-r.lifetime.Done():
		case <-stop:
			return nil, raftlog.Retry(context.DeadlineExceeded)
		case <-ctx.Done():
		}
	}
	return nil, raftlog.Retry(ctx.Err())
}

// Await waits until the replica serves and has applied the entries below next.
func (r *Replica[R]) Await(ctx context.Context, next storage.Offset) error {
	s, err := r.enter(ctx, nil, next)
	if err == nil {
		s.calls.Done()
	}
	return err
}

// End returns the offset after everything that was committed before the call. A read that
// has waited for it is linearizable.
func (r *Replica[R]) End(ctx context.Context) (storage.Offset, error) {
	if ctx == nil {
		return 0, topic.ErrNoContext
	}
	if err := r.Err(); err != nil {
		return 0, err
	}
	_, end, err := r.log.bounds(ctx, commands)
	return end, request.ReadError(err)
}

// EndUnlessStopped is like End, but Stop interrupts its wait for a quorum. That costs a few allocations.
func (r *Replica[R]) EndUnlessStopped(ctx context.Context) (end storage.Offset, err error) {
	err = r.untilStop(ctx, func(ctx context.Context) (err error) {
		end, err = r.End(ctx)
		return err
	})
	return end, err
}

// Read calls f once the entries below next are applied, while no method of the machine runs.
func (r *Replica[R]) Read(ctx context.Context, next storage.Offset, f func()) error {
	for {
		s, err := r.enter(ctx, nil, next)
		if err != nil {
			return err
		}
		if r.readIn(ctx, s, f) {
			return nil
		}
		select { // the replica is about to stop serving, or ctx has ended
		case <-s.lifetime.Done():
		case <-ctx.Done():
		}
	}
}

func (r *Replica[R]) readIn(ctx context.Context, s *service, f func()) bool {
	defer s.calls.Done()
	if r.state.RLockContext(ctx) != nil {
		return false
	}
	defer r.state.RUnlock()
	if r.state.readable {
		f()
	}
	return r.state.readable
}

// Use calls f once the entries below next are applied, concurrently with Apply and Commit. Restore
// cancels the context of f and waits for it.
func (r *Replica[R]) Use(ctx context.Context, next storage.Offset, f func(context.Context) error) error {
	s, err := r.enter(ctx, nil, next)
	if err != nil {
		return err
	}
	defer s.calls.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.lifetime, cancel)()
	return f(ctx)
}

// UseBriefly is like Use for a function that does not wait, and so need not be canceled. It gives
// up when stop is closed.
func (r *Replica[R]) UseBriefly(ctx context.Context, stop <-chan struct{}, next storage.Offset, f func() error) error {
	s, err := r.enter(ctx, stop, next)
	if err != nil {
		return err
	}
	defer s.calls.Done()
	return f()
}

// Serving reports whether the replica has caught up and not stopped.
func (r *Replica[R]) Serving() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.service != nil
}

// A Describer is a Machine that adds to its status. Describe may be called at any time, and
// must not block.
type Describer interface{ Describe(*status.Machine) }

// Status describes the replica. It does not wait for the machine.
func (r *Replica[R]) Status() status.Machine {
	s := status.Machine{
		Topic:            r.log.topic.Name,
		Snapshots:        r.snapshots.Load(),
		SnapshotFailures: r.snapshotFailures.Load(),
		Restores:         r.restores.Load(),
	}

	r.mu.Lock()
	s.Applied = int64(r.mu.applied)
	s.Serving = r.mu.service != nil
	if r.mu.err != nil {
		s.Failure = r.mu.err.Error()
	}
	r.mu.Unlock()

	if local, err := r.log.host.Fetch(r.log.env.Life, r.log.env.Node, r.log.Commands(), 0, 0, nil); err == nil {
		s.Lag = max(int64(local.End)-s.Applied, 0)
	}
	if d, ok := r.machine.(Describer); ok {
		d.Describe(&s)
	}
	return s
}
