// Package ingress accepts records with one local sync and delivers them in the
// background, exactly once and in order per node and partition. Applications reach it
// through stele.Node.Accept.
//
// Accepting needs no leader and no other node. The price is that an undelivered record
// lives on one disk: it waits while its node is down, and is lost with that disk. A
// disposable node therefore acknowledges records only after their delivery. They still pass
// through its disk, which keeps them behind those of earlier calls.
//
// The first record starts a goroutine that writes, and sleeps while there is nothing to
// write. Each partition with undelivered records has another.
package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/ingress/spool"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	defaultMaxBytes = 256 << 20
	segmentBytes    = 4 << 20
	// maxUnsynced bounds the bytes that await the local sync. Further calls wait where they can still give up.
	maxUnsynced = 2 << 20
	// startupGrace is how long a starting node looks for a metadata leader before it
	// trusts its stored metadata, in which a topic may since have been replaced.
	startupGrace = 3 * time.Second
)

// ErrBacklogFull reports that too many records await delivery. Its outcome is Retry.
var ErrBacklogFull = outbox.ErrFull

// Config configures a Service.
type Config struct {
	// FS and Dir locate the backlog, and are required. The directory is created on first
	// use. The caller must keep other processes out of it.
	FS  storage.FS
	Dir string
	// MaxBytes bounds the backlog. One partition may use a quarter, and one topic three
	// quarters of what the others leave. The default is 256 MiB.
	MaxBytes int64
	// Disposable makes Accept wait for delivery, as it also does while the node's member record has
	// Liveness.Disposable.
	Disposable bool
}

// A Service is a node's ingress. Its methods are safe for concurrent use.
type Service struct {
	host       ext.Host
	env        ext.Env
	router     *outbox.Router
	spool      *spool.Spool
	dispatcher outbox.Dispatcher
	gate       gate
	limiters   overload.Set[ext.Partition] // the zero Partition stands for the local disk
	unsynced   *semaphore.Weighted
	opened     time.Time
	start      func()
	disposable bool // by the configuration

	accepted, full atomic.Uint64
}

// Open recovers the backlog and resumes its delivery. The Service ends when the manager
// is closed. Every node of the cluster must have exactly one.
func Open(m *topic.Manager, cfg Config) (_ *Service, err error) {
	if cfg.FS == nil || cfg.Dir == "" || cfg.MaxBytes < 0 {
		value := fmt.Sprintf("FS %T, Dir %q, MaxBytes %d", cfg.FS, cfg.Dir, cfg.MaxBytes)
		return nil, &metastore.InvalidError{
			Field:   "ingress.Config",
			Value:   value,
			Allowed: "an FS, a Dir and MaxBytes of at least 0",
		}
	}

	host := m.Internals()
	s := &Service{
		host:       host,
		env:        host.Env(),
		router:     outbox.NewRouter(m),
		unsynced:   semaphore.NewWeighted(maxUnsynced),
		opened:     time.Now(),
		disposable: cfg.Disposable,
	}
	s.router.Offline = true
	log := s.env.Logger.Named("ingress")
	s.spool, err = spool.Open(spool.Config{
		FS:           cfg.FS,
		Dir:          cfg.Dir,
		Limit:        cmp.Or(cfg.MaxBytes, defaultMaxBytes),
		SegmentBytes: segmentBytes,
		Clock:        s.env.Clock,
		Logger:       log,
		Rand:         s.env.Rand,
		OnAppend:     s.dispatcher.Wake,
		ErasureStep:  s.env.ErasureStep,
		Problems:     s.env.Problems,
	})
	if err = cmp.Or(err, s.openGate(cfg)); err != nil {
		return nil, fmt.Errorf("ingress: open: %w", err)
	}

	s.dispatcher = outbox.Dispatcher{
		Life:     s.env.Life,
		Host:     host,
		Store:    s.spool,
		Counters: new(outbox.Counters),
		Waiters:  new(outbox.Waiters),
		Logger:   log,
		What:     "accepted records, which only this node has",
	}
	s.start = sync.OnceFunc(func() { host.Go(func() { s.spool.Run(s.env.Life) }) })

	copystate.Serve(host)
	host.Archiving.ServeFlush(s.Flush)

	if s.env.ErasureStep > 0 && s.spool.HasFiles() {
		s.start()
	}
	targets, _ := s.spool.Targets()
	for _, to := range targets {
		s.start()
		s.dispatcher.Wake(to)
	}
	return s, nil
}

// Accept stores all of the records or none, and returns when they are synced to the
// local disk, or on a disposable node delivered. See stele.Node.Accept for details.
func (s *Service) Accept(ctx context.Context, topic string, records ...topic.Record) (Delivery, error) {
	return s.accept(ctx, topic, nil, records)
}

// AcceptTo is like Accept for a given partition.
func (s *Service) AcceptTo(ctx context.Context, topic string, partition uint32, records ...topic.Record) (Delivery, error) {
	return s.accept(ctx, topic, &partition, records)
}

func (s *Service) accept(ctx context.Context, name string, partition *uint32, records []topic.Record) (_ Delivery, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("ingress: accept for %.179q: %w", name, err)
		}
	}()

	if err := s.awaitMetadata(ctx); err != nil {
		return Delivery{}, err
	}

	buffer := s.router.NewBuffer(topic.MaxRecordSize + outbox.RecordOverhead)
	if err := buffer.Add(ctx, name, partition, records); err != nil || len(records) == 0 {
		return Delivery{}, err
	}
	items := buffer.Items()
	if err := outbox.CheckSizes(s.env.Admit.Limit, items); err != nil {
		return Delivery{}, err
	}
	targets := outbox.Targets(items)

	self, member := s.env.Meta.Member(s.env.Node)
	disposable := s.disposable || self.Liveness.Disposable

	ticket, err := s.limiterFor(name, targets[0], disposable).Admit(ctx)
	if err != nil {
		return Delivery{}, err
	}
	defer func() { ticket.Done(err) }()

	w, err := s.store(ctx, items, member && disposable)
	if err != nil {
		return Delivery{}, err
	}

	s.accepted.Add(uint64(len(records)))
	d := Delivery{s, targets, w.Sequence}
	if disposable { // its disk may be discarded, so the local sync is no guarantee
		return Delivery{}, s.awaitDelivery(ctx, d)
	}
	return d, nil
}

// limiterFor returns the limiter of a call. A call that awaits delivery uses that of its first partition, so that
// an unavailable partition delays no other.
func (s *Service) limiterFor(topic string, first ext.Partition, awaitsDelivery bool) *overload.Limiter {
	if !awaitsDelivery {
		first = ext.Partition{}
	}

	return s.limiters.Get(first, func() *overload.Limiter {
		what := "this node's disk"
		if awaitsDelivery {
			what = overload.Name(topic, first.Index)
		}
		return s.host.Overload().NewLimiter(s.env.Life, what)
	})
}

// store adds items to the spool, and waits until they are synced.
func (s *Service) store(ctx context.Context, items []copystate.Item, disposable bool) (*spool.Write, error) {
	var size int64
	for _, item := range items {
		size = min(size+int64(len(item.Batch)), maxUnsynced)
	}
	if err := s.unsynced.Acquire(ctx, size); err != nil {
		return nil, raftlog.Retry(fmt.Errorf("earlier records still wait for the disk: %w", err))
	}

	w, err := s.admit(items, disposable)
	if err != nil {
		s.unsynced.Release(size)
		if errors.Is(err, ErrBacklogFull) {
			s.full.Add(1)
		}
		return nil, err
	}

	s.start()
	return w, s.awaitSync(ctx, w, size)
}

// awaitSync waits for w, and releases its unsynced bytes.
func (s *Service) awaitSync(ctx context.Context, w *spool.Write, size int64) (err error) {
	select {
	case err = <-w.Done:
	case <-s.env.Life.Done():
		err = raftlog.Unknown(ext.Ended(s.env.Life))
	case <-ctx.Done():
		err = raftlog.UnknownCause(ctx)

		// The items are still written, so they still count.
		if s.host.Go(func() { s.awaitAbandoned(w, size) }) {
			return err
		}
	}

	s.unsynced.Release(size)
	return err
}

// awaitAbandoned is awaitSync for a write whose caller has given up.
func (s *Service) awaitAbandoned(w *spool.Write, size int64) {
	if s.awaitSync(context.Background(), w, size) == nil {
		s.limiterFor("", ext.Partition{}, false).NoteAvailable() // of the local disk
	}
}

// awaitDelivery waits for d until ctx ends, or for CallTimeout if ctx has no deadline.
func (s *Service) awaitDelivery(ctx context.Context, d Delivery) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = clock.CancelAfter(ctx, s.env.CallTimeout)
		defer cancel()
	}

	err := d.Wait(ctx)
	if err == nil || errors.Is(err, topic.ErrTopicDeleted) {
		return err
	}
	return raftlog.Unknown(wire.WithoutOutcome(err)) // the records are stored, whatever has failed
}

// awaitMetadata lets a starting node catch up, unless it appears to be cut off.
func (s *Service) awaitMetadata(ctx context.Context) error {
	if ctx == nil {
		return topic.ErrNoContext
	}
	meta := s.env.Meta
	for ctx.Err() == nil {
		if s.env.Life.Err() != nil {
			return raftlog.Retry(ext.Ended(s.env.Life))
		}
		if notify.Closed(meta.CaughtUp()) {
			return nil
		}

		// With a leader in sight, catching up is worth a longer wait.
		waited := time.Since(s.opened) - startupGrace
		if leader, _ := meta.Leader(); (waited >= 0 && leader == 0) || waited >= s.env.CallTimeout {
			return nil
		}
		_ = clock.Sleep(ctx, startupGrace/30, meta.CaughtUp()) // the loop checks ctx
	}
	return raftlog.Retry(ctx.Err())
}

// A Delivery implements stele.Delivery, which documents it and its methods.
type Delivery struct {
	service  *Service
	targets  []ext.Partition
	sequence uint64
}

// Wait implements stele.Delivery.Wait.
func (d Delivery) Wait(ctx context.Context) error {
	s := d.service
	if ctx == nil {
		return topic.ErrNoContext
	}
	if s == nil {
		return nil
	}
	discarded, err := s.wait(ctx, d.targets, d.sequence)
	if discarded {
		return outbox.CheckTargets(s.env.Meta, d.targets[0])
	}
	return err
}

// Flush waits until every record accepted before the call, also before a restart, has
// been delivered or discarded.
func (s *Service) Flush(ctx context.Context) error {
	if ctx == nil {
		return topic.ErrNoContext
	}
	targets, sequence := s.spool.Targets()
	if _, err := s.wait(ctx, targets, sequence); err != nil {
		return fmt.Errorf("ingress: %d bytes await delivery: %w", s.spool.Backlog(), err)
	}
	return nil
}

func (s *Service) wait(ctx context.Context, targets []ext.Partition, through uint64) (discarded bool, err error) {
	s.dispatcher.Waiters.Add()
	defer s.dispatcher.Waiters.Done()
	return s.spool.Wait(ctx, s.env.Life, targets, through)
}

// Stats holds a node's counters.
type Stats struct {
	Accepted     uint64 // records
	Delivered    uint64 // records
	Discarded    uint64 // records whose topic was deleted
	Failures     uint64 // delivery attempts
	Full         uint64 // calls that returned ErrBacklogFull
	BacklogBytes int64  // counted against Config.MaxBytes now; with Config.Disposable, only what earlier runs left
	CorruptFiles int    // found at startup
}

// Stats returns the node's counters.
func (s *Service) Stats() Stats {
	backlog := s.spool.Backlog()
	if s.disposable {
		backlog = s.spool.Inherited() // the rest has not been acknowledged
	}

	d := s.dispatcher.Counters
	return Stats{
		Accepted:     s.accepted.Load(),
		Delivered:    d.Delivered.Load(),
		Discarded:    d.Discarded.Load(),
		Failures:     d.Failures.Load(),
		Full:         s.full.Load(),
		BacklogBytes: backlog,
		CorruptFiles: s.spool.Corrupt(),
	}
}
