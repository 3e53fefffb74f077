package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/node/membudget"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

const (
	// maxShared bounds the handles that a Service keeps for reuse.
	maxShared = 1024
	// fanOut bounds the concurrent requests of an operation on all partitions.
	fanOut = 32
	// patience is how long a partition may keep a caller from turning to the others.
	patience = 2 * time.Second
)

// A Service is a node's part in all queues. It is safe for concurrent use and
// stops with its topic.Manager. A stele.Node has one built in.
type Service struct {
	topics  *topic.Manager
	host    ext.Host
	env     ext.Env
	stop    *ext.Stop
	leads   func(ext.Partition) bool
	handler *hostcall.Site
	cache   cache
	indexes indexMemory
	loads   loads
	returns job.Returns
	stores  atomic.Pointer[stores.Service] // nil before UseStores

	lastErrors lastErrors
	suspects   suspects

	mu     sync.Mutex
	stats  Stats
	shared map[identity]*Queue // so that a node polls each queue once
}

// Stats describes the work of the partitions that a node leads or has led.
type Stats struct {
	Delivered    uint64 // leases granted
	Expired      uint64 // leases that timed out
	Acked        uint64
	DeadLettered uint64
	Removed      uint64 // records deleted from their topic before they were settled
	Depth        uint64 // unsettled records now; a few seconds out of date at most
}

// NewService starts serving queues. Every node of a cluster must call it once.
func NewService(topics *topic.Manager, memory membudget.Limits) *Service {
	host := topics.Internals()
	s := &Service{
		topics:  topics,
		host:    host,
		env:     host.Env(),
		stop:    host.Stop(),
		cache:   cache{limit: memory.QueueCache, servers: map[*server]map[cursor]*cached{}},
		indexes: indexMemory{limit: memory.QueueIndexes},
	}
	s.loads.finished.Deleted = func(name string) bool { return ext.TopicDeleted(s.env.Meta, name) }
	s.leads = func(p ext.Partition) bool {
		_, ok := host.Leads(p)
		return ok
	}
	s.handler = hostcall.NewSite(s.env.Logger, "queue handler")
	host.Serve(ext.Queues, s.newServer)
	host.AfterAdd(s.cover)
	copystate.Serve(host)
	return s
}

// Stats returns the node's statistics.
func (s *Service) Stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stats
}

// Create creates a queue on a topic and returns once every partition has stored
// it. If the queue exists with the same configuration, ignoring Start, Create
// opens it, so it is safe to repeat.
//
// Errors include ErrExists, ErrTooMany, metastore.ErrTopicNotFound and
// *metastore.InvalidError. Neither topic may be compacted.
func (s *Service) Create(ctx context.Context, topicName, name string, cfg Config) (q *Queue, err error) {
	defer annotate(&err, "create", topicName, name)
	settings, err := settingsOf(cfg, topicName, name)
	if err = cmp.Or(err, admit.Ordinary(ctx, s.env.Meta, topicName)); err != nil {
		return nil, err
	}

	for {
		if q, err = s.create(ctx, topicName, settings, cfg.Start); !errors.Is(err, ext.ErrConflict) {
			return q, err
		}
	}
}

// create returns ext.ErrConflict if another caller has created the queue meanwhile.
func (s *Service) create(ctx context.Context, topicName string, settings queuestate.Settings, start topic.Start) (*Queue, error) {
	t, found, err := s.open(ctx, topicName, settings.Name)
	switch {
	case err != nil && !errors.Is(err, ErrNotFound):
		return nil, err
	case err != nil, found.Restored:
	case found.Settings != settings:
		return nil, ErrExists
	default:
		return s.handle(t, found), nil
	}

	if t.HasGaps() && !found.Restored { // a queue's hold keeps gaps out of its unfinished records
		return nil, invalid.Field("topic", topicName, "a topic that has never been compacted")
	}
	if err := s.admit(ctx, home(t), settings); err != nil {
		return nil, err
	}

	def := queuestate.Definition{Settings: settings}
	if !found.Restored {
		if def.Starts, err = s.resolve(ctx, t, start); err != nil {
			return nil, err
		}
	}

	response, err := s.tryChange(ctx, home(t), queuestate.Op{Kind: queuestate.Create, Definitions: []queuestate.Definition{def}})
	if err != nil {
		return nil, err
	}
	if err := s.awaitSynced(ctx, home(t)); err != nil {
		return nil, err
	}

	def.ID = copystate.ReadMark(newDecoder(response))
	return s.handle(t, def), nil
}

// admit checks what settings need from the cluster.
func (s *Service) admit(ctx context.Context, home ext.Partition, settings queuestate.Settings) error {
	if err := s.check(ctx); err != nil {
		return err
	}
	if err := s.admitFlow(ctx, home, settings); err != nil || settings.DeadLetter == "" {
		return err
	}

	if err := s.env.Meta.Barrier(ctx); err != nil { // the topic may just have been changed
		return err
	}
	_, err := s.deadLetterTarget(ctx, settings.DeadLetter)
	return err
}

// usualFormat is the format of the requests and commands that need no later one.
const usualFormat = queuestate.V2

// requestFormat returns the format of a request that sends or asks for settings: V6 if all members have it, and otherwise
// an older one.
func (s *Service) requestFormat(older queuestate.Format) queuestate.Format {
	if s.env.Meta.ClusterVersion() >= since.FlowControl {
		return queuestate.V6
	}
	return older
}

// Open returns an existing queue, or ErrNotFound.
func (s *Service) Open(ctx context.Context, topicName, name string) (q *Queue, err error) {
	defer annotate(&err, "open", topicName, name)
	t, def, err := s.open(ctx, topicName, name)
	if err != nil {
		return nil, err
	}
	return s.handle(t, def), nil
}

// List returns the sorted names of a topic's queues.
func (s *Service) List(ctx context.Context, topicName string) (names []string, err error) {
	_, catalog, err := s.catalog(ctx, topicName, "")
	if err != nil {
		return nil, fmt.Errorf("queue: list %.80q: %w", topicName, err)
	}
	for _, def := range catalog {
		names = append(names, def.Name)
	}
	slices.Sort(names)
	return names, nil
}

// Delete deletes a queue and its progress, or returns ErrNotFound. The topic keeps
// its records. Dead letters that were not copied yet are not copied.
func (s *Service) Delete(ctx context.Context, topicName, name string) (err error) {
	defer annotate(&err, "delete", topicName, name)
	t, def, err := s.open(ctx, topicName, name)
	if err != nil {
		return err
	}

	// The queue has just been found, so ErrNotFound means that an earlier attempt or another caller has deleted it.
	if _, err := s.call(ctx, home(t), queuestate.Op{Kind: queuestate.Delete, Queue: def.ID}); err != nil && !errors.Is(err, ErrNotFound) {
		return err
	}
	return s.awaitSynced(ctx, home(t))
}

func (s *Service) handle(t metastore.Topic, def queuestate.Definition) *Queue {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := identity{home(t), def.ID}
	if s.shared[key] == nil {
		if s.shared == nil || len(s.shared) >= maxShared {
			s.shared = map[identity]*Queue{}
		}
		s.shared[key] = &Queue{
			identity: key,
			service:  s,
			topic:    t.Name,
			settings: def.Settings,
			poller:   poller{wake: make(chan struct{}, 1)},
		}
	}
	return s.shared[key]
}

// idleWorkers returns how many callers on this node wait for a queue's records.
func (s *Service) idleWorkers(key identity) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q := s.shared[key]; q != nil {
		return int(q.poller.idle.Load())
	}
	return 0
}

// resolve returns the position of start in each partition.
func (s *Service) resolve(ctx context.Context, t metastore.Topic, start topic.Start) ([]ext.Mark, error) {
	n, err := s.partitions(ctx, home(t))
	if err != nil {
		return nil, err
	}
	marks := make([]ext.Mark, n)
	return marks, eachPartition(n, func(p uint32) (err error) {
		if marks[p], err = s.host.Resume(ctx, ext.Partition{Incarnation: t.Incarnation, Index: p}, ext.Mark{}); err != nil {
			return err
		}
		r, err := s.topics.NewReader(ctx, topic.TopicPartition{Topic: t.Name, Partition: p}, start)
		if err != nil {
			return err
		}
		defer r.Close()
		marks[p].Offset = r.Offset()
		return nil
	})
}

// partitions returns a topic's number of partitions after a linearizable read.
func (s *Service) partitions(ctx context.Context, home ext.Partition) (int, error) {
	if err := s.check(ctx); err != nil {
		return 0, err
	}
	if err := s.env.Meta.Barrier(ctx); err != nil {
		return 0, unchanged(err)
	}
	return s.knownPartitions(home), nil
}

// knownPartitions is at least 1, so that a request reports a deleted topic.
func (s *Service) knownPartitions(home ext.Partition) int {
	t, _ := s.env.Meta.TopicByIncarnation(home.Incarnation)
	return max(len(t.Partitions), 1)
}

// check returns the reason that a call cannot start.
func (s *Service) check(ctx context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case s.env.Life.Err() != nil:
		return raftlog.Retry(ext.Ended(s.env.Life))
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	}
	return nil
}

// call sends an idempotent request.
func (s *Service) call(ctx context.Context, to ext.Partition, op queuestate.Op) ([]byte, error) {
	return s.callIn(ctx, usualFormat, to, op)
}

// callIn is call for a response that depends on the format.
func (s *Service) callIn(ctx context.Context, f queuestate.Format, to ext.Partition, op queuestate.Op) ([]byte, error) {
	request := newRequest(f, to, arguments{}, op)
	request.Idempotent = true
	request.Writes = op.Kind == queuestate.Delete // settleIn keeps track of the other writes
	return s.host.Call(ctx, request)
}

// tryChange sends an operation that must take effect at most once; see ext.Change.
func (s *Service) tryChange(ctx context.Context, to ext.Partition, op queuestate.Op) ([]byte, error) {
	return ext.Change(ctx, s.host, s.withTicket(to, op))
}

// withTicket returns a function that makes the request for an operation with a ticket.
func (s *Service) withTicket(to ext.Partition, op queuestate.Op) func(once.Ticket) ext.Request {
	return func(ticket once.Ticket) ext.Request {
		op.Ticket = ticket
		if op.Kind == queuestate.Create || op.Kind == queuestate.Update {
			return newRequest(s.requestFormat(usualFormat), to, arguments{}, op)
		}
		return newRequest(usualFormat, to, arguments{}, op)
	}
}

// change is tryChange that starts over after a conflict.
func (s *Service) change(ctx context.Context, to ext.Partition, op queuestate.Op) ([]byte, error) {
	for {
		if response, err := s.tryChange(ctx, to, op); !errors.Is(err, ext.ErrConflict) {
			return response, err
		}
	}
}

func (s *Service) awaitSynced(ctx context.Context, home ext.Partition) error {
	if _, err := s.call(ctx, home, queuestate.Op{Kind: kindSynced}); err != nil {
		return raftlog.Unknown(fmt.Errorf("the change is stored and will reach the other partitions later: %w", err))
	}
	return nil
}

// cover waits until all partitions of t hold their records for its queues.
func (s *Service) cover(ctx context.Context, t metastore.Topic) error {
	_, err := s.call(ctx, home(t), queuestate.Op{Kind: kindCover})
	if errors.Is(err, topic.ErrLost) {
		return nil // the catalog is lost too
	}
	return err
}

// home returns the partition that holds a topic's catalog.
func home(t metastore.Topic) ext.Partition { return ext.Partition{Incarnation: t.Incarnation} }

// eachPartition calls f concurrently and returns the first error. After that it starts no
// further call, and waits for those in flight.
func eachPartition(n int, f func(partition uint32) error) error {
	if n == 1 {
		return f(0) // spares most acknowledgements a goroutine
	}

	group, failed := errgroup.WithContext(context.Background())
	group.SetLimit(fanOut)
	for p := range n {
		group.Go(func() error {
			if failed.Err() != nil {
				return nil
			}
			return f(uint32(p))
		})
	}
	return group.Wait()
}

// unchanged gives a failed read the outcome Retry instead of Unknown.
func unchanged(err error) error {
	if unknown(err) {
		return raftlog.Retry(err)
	}
	return err
}

func unknown(err error) bool { return err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown }

func refused(err error) bool { return err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeRefused }

func annotate(err *error, action, topicName, name string) {
	if *err != nil {
		*err = fmt.Errorf("queue: %s %.80q of topic %.80q: %w", action, name, topicName, *err)
	}
}
