package stores

import (
	"io"
	"sync/atomic"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/storage"
)

// The Service implements ext.StoreMeter, so that moves can allow for a store's size and loading time.

// openCopy returns the local copy of a store, or nil.
func (s *Service) openCopy(topic storage.Incarnation) *localCopy {
	if h := s.existing(topic); h != nil {
		if w := h.worker.Load(); w != nil {
			return w.current.Load()
		}
	}
	return nil
}

// DiskBytes implements ext.StoreMeter.
func (s *Service) DiskBytes(topic storage.Incarnation) int64 {
	c := s.openCopy(topic)
	if c == nil {
		return 0
	}
	return c.store.DiskBytes()
}

// DiskBytes implements rsm.DiskUser.
func (r *recorder) DiskBytes() int64 {
	if db, ok := r.Store.(rsm.DiskUser); ok { // others are in memory
		return db.DiskBytes()
	}
	return 0
}

// Loaded implements ext.StoreMeter.
func (s *Service) Loaded(topic storage.Incarnation) uint64 {
	c := s.openCopy(topic)
	if c == nil {
		return 0
	}

	// A copy that serves goes on applying commands, which is no progress of its move.
	if m := replicaOf(c).Status(); !m.Serving {
		c.loaded.Store(c.store.restored.Load() + uint64(m.Applied))
	}
	return c.loaded.Load()
}

// Restore counts the bytes that the store reads from a snapshot.
func (r *recorder) Restore(snapshot io.Reader) error {
	return r.Store.Restore(countingReader{snapshot, &r.restored})
}

type countingReader struct {
	io.Reader
	count *atomic.Uint64
}

func (r countingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.count.Add(uint64(n))
	return n, err
}
