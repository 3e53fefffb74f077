package stores

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Config configures a Service.
type Config struct {
	// FS and Dir hold a directory per local store. FS is nil on a node without replicas.
	FS  storage.FS
	Dir string
	// ResultBytes bounds the results that all stores together remember for their proposers. A
	// lower value than one store may use counts as that.
	ResultBytes int64
	// SnapshotBytes is that of rsm.Config.
	SnapshotBytes int64
	Kinds         []Kind
	// Discard, if not nil, deletes what a store kept in SharedDir, after its own directory was
	// removed.
	Discard func(fs storage.FS, dir string, logger *zap.Logger) error
}

// A Service runs the stores of a node, and keeps track of the host program's own state machines. It
// is safe for concurrent use, and ends with its manager.
type Service struct {
	cfg     Config
	topics  *topic.Manager
	host    access.Topics
	env     ext.Env
	site    *hostcall.Site
	results *resultBudget
	spread  int // varies the order in which nodes try replicas

	deadline   sharedDeadline
	compacting chan struct{} // see rsm.Config

	returnedEarly atomic.Uint64
	repeats       atomic.Uint64

	mu      sync.Mutex
	handles map[storage.Incarnation]*Handle
	tracked map[*func() status.Machine]bool
}

// NewService starts the service of a manager.
func NewService(m *topic.Manager, cfg Config) *Service {
	host := m.Internals()
	env := host.Env()
	s := &Service{
		cfg:     cfg,
		topics:  m,
		host:    host,
		env:     env,
		site:    hostcall.NewSite(env.Logger, "store"),
		spread:  int(env.Rand() % 1024),
		results: newResultBudget(cfg.ResultBytes),
		handles: map[storage.Incarnation]*Handle{},
		tracked: map[*func() status.Machine]bool{},

		compacting: make(chan struct{}, 1),
	}
	host.ServeStores(s.handleRequest)
	host.ServeOutputs(s.deliverOutputs)
	host.MeasureStores(s)
	host.Go(s.run)
	return s
}

// Repeats returns how often this node's transactions have run their functions again.
func (s *Service) Repeats() uint64 { return s.repeats.Load() }

// ReturnedEarly returns how many of this node's commits have returned before their records were known to be in their topics.
func (s *Service) ReturnedEarly() uint64 { return s.returnedEarly.Load() }

// Open returns the store with a kind and name. If there is none, it creates it with the
// given number of replicas, or the default if that is 0.
func (s *Service) Open(ctx context.Context, kind, name string, replicas uint32) (*Handle, error) {
	topicName, err := rsm.TopicName(kind, name)
	if err != nil {
		return nil, err
	}
	t, err := rsm.Ensure(ctx, s.topics, topicName, replicas)
	if err != nil {
		return nil, err
	}
	return s.Handle(t)
}

// Handle returns the store that t holds. It does no I/O.
func (s *Service) Handle(t metastore.Topic) (*Handle, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.handles[t.Incarnation]; h != nil {
		return h, nil
	}
	log, err := rsm.OpenLog(s.topics, t)
	if err != nil {
		return nil, err
	}
	kind, _ := s.kindOf(t.Name)
	h := &Handle{service: s, topic: t, log: log, removes: kind.Removes}
	h.window.free = semaphore.NewWeighted(windowBytes)
	log.ConfigureProducers(func(p *producer.Producer) {
		p.WantOutputsIf(h.wantsOutputs)
		p.SeparateDenied(kind.Topics)
		if kind.KeepsAlive {
			p.ListenForLateResponses()
		}
	})
	s.handles[t.Incarnation] = h
	return h, nil
}

func (s *Service) existing(id storage.Incarnation) *Handle {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.handles[id]
}

func (s *Service) handleRequest(ctx context.Context, p ext.Partition, body []byte) ([]byte, error) {
	q, err := decodeRequest(body)
	if err != nil {
		return nil, err
	}
	if h := s.existing(p.Incarnation); h != nil {
		return h.serve(ctx, q)
	}
	return nil, errNotServing
}

// run starts and stops the local stores as the metadata changes.
func (s *Service) run() {
	select {
	case <-s.env.Meta.CaughtUp():
	case <-s.env.Life.Done():
		return
	}

	unremoved := s.env.Problems.Track(problem.RemovalFailing)
	defer unremoved.End()

	var cursor metastore.TopicCursor
	var orphans []string
	for first := true; s.env.Life.Err() == nil; first = false {
		_, changed := s.env.Meta.Watch()
		changes, _ := s.env.Meta.TopicChanges(&cursor)
		for _, c := range changes {
			s.reconcile(c)
		}

		// Only now do all stores that belong here have workers, which keep their directories from being removed.
		if first && s.cfg.FS != nil {
			orphans = s.listDirs()
		}

		var retry <-chan time.Time
		var err error
		if orphans, err = s.removeOrphans(orphans); err != nil {
			unremoved.Fail(problem.Subject{}, err)
			retry = time.After(removalRetry)
		} else {
			unremoved.End()
		}

		select {
		case <-changed:
		case <-retry:
		case <-s.env.Life.Done():
		}
	}
}

func (s *Service) reconcile(c metastore.TopicChange) {
	kind, local := s.runsHere(c.New)
	h := s.existing(c.Incarnation)
	switch {
	case local:
		if h, err := s.Handle(*c.New); err == nil { // it fails only on a closed node
			h.startWorker(kind)
		}
	case h != nil:
		h.retireWorker()
		if c.New == nil || c.New.State == metastore.TopicDeleted {
			s.mu.Lock()
			delete(s.handles, c.Incarnation)
			s.mu.Unlock()
			h.log.Close()
		}
	}
}

// runsHere reports whether t holds a store that this node must run.
func (s *Service) runsHere(t *metastore.Topic) (Kind, bool) {
	if t == nil || s.cfg.FS == nil || t.State != metastore.TopicActive || t.IsSystem() || !reserved.HoldsMachine(t) {
		return Kind{}, false
	}
	if _, mine := t.Partitions[0].On(s.env.Node); !mine {
		return Kind{}, false
	}
	return s.kindOf(t.Name)
}

// kindOf returns the kind of store that a topic's name stands for.
func (s *Service) kindOf(topic string) (Kind, bool) {
	for _, k := range s.cfg.Kinds {
		if strings.HasPrefix(topic, reserved.Prefix+k.Name+".") {
			return k, true
		}
	}
	return Kind{}, false
}

func dirName(id storage.Incarnation) string { return fmt.Sprintf("%x", id[:]) }

// storeDir matches the directories of stores, and what RemoveDir leaves in a crash. Other programs' files stay.
var storeDir = regexp.MustCompile(`^[0-9a-f]{32}$|^\w+` + regexp.QuoteMeta(removedSuffix) + `$`)

// listDirs returns the names of the stores' directories.
func (s *Service) listDirs() []string {
	names, err := s.cfg.FS.List(s.cfg.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.env.Logger.Warn("cannot look for the copies of stores that have left this node", zap.Error(err))
	}
	return slices.DeleteFunc(names, func(name string) bool { return !storeDir.MatchString(name) })
}

// removeOrphans removes those of the named directories whose stores left this node while it was down.
// It returns the names that it has failed to remove.
func (s *Service) removeOrphans(names []string) (left []string, err error) {
	if len(names) == 0 {
		return nil, nil
	}

	s.mu.Lock()
	for id, h := range s.handles {
		if h.worker.Load() != nil {
			names = slices.DeleteFunc(names, func(name string) bool { return name == dirName(id) })
		}
	}
	s.mu.Unlock()

	for _, name := range names {
		if failed := s.removeDir(s.cfg.FS.PathJoin(s.cfg.Dir, name)); failed != nil {
			left = append(left, name)
			err = failed
		}
	}
	return left, err
}

// Track lists a state machine of the host program in Status, until untrack is called.
func (s *Service) Track(describe func() status.Machine) (untrack func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tracked[&describe] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.tracked, &describe)
	}
}

// Status describes the machines and stores that run on this node, sorted by topic. Of two
// copies of one machine, it describes the one that is further behind.
func (s *Service) Status() (all []status.Machine) {
	s.mu.Lock()
	handles := slices.Collect(maps.Values(s.handles))
	tracked := slices.Collect(maps.Keys(s.tracked))
	s.mu.Unlock()

	for _, describe := range tracked {
		all = append(all, (*describe)())
	}
	for _, h := range handles {
		if w := h.worker.Load(); w != nil && !w.retired() {
			all = append(all, w.status())
		}
	}

	slices.SortFunc(all, func(a, b status.Machine) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Applied, b.Applied))
	})
	return slices.CompactFunc(all, func(a, b status.Machine) bool { return a.Topic == b.Topic })
}
