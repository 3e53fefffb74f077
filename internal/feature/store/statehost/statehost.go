// Package statehost runs the key-value stores, leases and schedules that a node has replicas of.
// Applications reach them through packages topic/state, topic/kv, topic/lease and topic/schedule.
package statehost

import (
	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/lease/leasestate"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Config configures a Service.
type Config struct {
	// FS and Dir hold the local copies of the stores. Dir is created when it is first
	// needed. FS is nil on a node that has no replicas.
	FS  storage.FS
	Dir string
	// MemoryBytes is the node's memory budget, of which the stores take a share.
	MemoryBytes int64
	// SegmentBytes is the size of the cluster's log segments. A store's log grows by an eighth
	// of that between snapshots, but by 1 KiB to 8 MiB, or by the size of its last snapshot. While
	// a store is written fast, its log may grow by up to two segments more.
	SegmentBytes int64
	// Leftovers retries failed removals of files. It may be nil.
	Leftovers *leftover.Set
	// Spares reports whether the disk can spare that many bytes for the local copies. It may be nil.
	Spares func(bytes int64) bool
}

// A Service runs the stores of a node. It is safe for concurrent use, and ends with its
// manager.
type Service struct{ stores *stores.Service }

// NewService starts the service of a manager.
func NewService(m *topic.Manager, cfg Config) *Service {
	memory := pebblestore.NewMemory(cfg.MemoryBytes)
	memory.Leftovers = cfg.Leftovers
	memory.Spares = cfg.Spares
	memory.Closing = m.Internals().Env().Life.Done()
	kinds := []stores.Kind{kvstate.Kind(memory), leasestate.Kind(), schedulestate.Kind(memory), postponed.Kind(memory)}
	if host := m.Internals(); cfg.FS != nil && host.Env().ErasureStep > 0 {
		host.Go(func() { memory.Erase(host.Env(), cfg.FS, cfg.Dir) })
	}
	snapshotBytes := min(max(cfg.SegmentBytes/8, 1<<10), 8<<20)
	return &Service{stores.NewService(m, stores.Config{
		FS:            cfg.FS,
		Dir:           cfg.Dir,
		SnapshotBytes: snapshotBytes,
		ResultBytes:   min(cfg.MemoryBytes, 8<<30) / 16,
		Kinds:         kinds,
		Discard:       memory.Discard,
	})}
}

// Status describes the state machines and stores that run on this node.
func (s *Service) Status() []status.Machine { return s.stores.Status() }

// Stores returns the service that opens the stores.
func (s *Service) Stores() *stores.Service { return s.stores }
