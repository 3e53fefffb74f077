package stores

import (
	"cmp"
	"context"
	"errors"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
)

// A worker keeps the local copy of a store open, and removes it when the store leaves.
type worker struct {
	*Handle
	kind     Kind
	dir      string
	lifetime context.Context
	retire   context.CancelFunc
	done     chan struct{}
	current  atomic.Pointer[localCopy]
	failure  atomic.Pointer[string] // why the last copy stopped
}

// A localCopy is a store while it is open.
type localCopy struct {
	store   *recorder
	replica interface{ Stop() } // see replicaOf
	loaded  atomic.Uint64       // see Service.Loaded
}

// replicaOf returns the replica of c. If the field had that type, the compiler would instantiate all
// of its methods again in every package that uses a stele.Node.
func replicaOf(c *localCopy) *rsm.Replica[struct{}] { return c.replica.(*rsm.Replica[struct{}]) }

// startWorker and retireWorker are called only by Service.run, which must not wait for a disk.
func (h *Handle) startWorker(kind Kind) {
	s := h.service
	previous := h.worker.Load()
	if previous != nil && !previous.retired() {
		return
	}

	w := &worker{
		Handle: h,
		kind:   kind,
		dir:    s.cfg.FS.PathJoin(s.cfg.Dir, dirName(h.topic.Incarnation)),
		done:   make(chan struct{}),
	}
	w.lifetime, w.retire = context.WithCancel(s.env.Life)
	h.worker.Store(w)

	s.host.Go(func() {
		defer close(w.done)
		if previous != nil {
			<-previous.done // it removes the same directory as it ends
		}
		w.run()
	})
}

func (h *Handle) retireWorker() {
	if w := h.worker.Load(); w != nil {
		w.retire()
	}
}

func (w *worker) retired() bool { return w.lifetime.Err() != nil }

func (w *worker) run() {
	s := w.service
	logger := s.env.Logger.With(zap.String("topic", w.topic.Name))
	for pause := time.Duration(0); !w.retired(); {
		began := time.Now()
		err := w.runCopy()
		if w.retired() {
			break
		}

		if errors.Is(err, rsm.ErrPosition) || errors.Is(err, ErrDamaged) {
			logger.Warn("discarding the local copy of a store, which is rebuilt from its topic", zap.Error(err))
			err = errors.Join(err, s.removeDir(w.dir))
		}

		w.failure.Store(new(err.Error()))
		if time.Since(began) > time.Minute {
			pause = 0
		}
		pause = backoff.Next(pause, 100*time.Millisecond, 10*time.Second)
		_ = clock.Sleep(w.lifetime, pause, nil) // the loop checks w.lifetime
	}

	w.removeCopy()
}

// removalRetry is the interval between attempts to remove a copy that has left this node.
const removalRetry = time.Second

// removeCopy removes the local copy. It tries until that succeeds, or the store has returned to this node.
func (w *worker) removeCopy() {
	s := w.service
	failing := s.env.Problems.Track(problem.RemovalFailing)
	defer failing.End()

	// A node that is closing keeps the copy for its next start.
	for s.env.Life.Err() == nil {
		err := s.removeDir(w.dir)
		if err == nil || w.Handle.worker.Load() != w { // the next worker waits for this one
			return
		}

		failing.Fail(problem.Subject{}, err)
		_ = clock.Sleep(s.env.Life, removalRetry, nil) // the loop checks the context
	}
}

// runCopy opens the store and applies its log. It returns why that ended.
func (w *worker) runCopy() error {
	s := w.service
	lifetime, fail := context.WithCancelCause(w.lifetime)
	defer fail(nil)

	var store Store
	err := s.cfg.FS.MkdirAll(w.dir, 0o750)
	if err == nil {
		env := Env{
			Env:     s.env,
			Topics:  s.topics,
			Topic:   w.topic,
			FS:      s.cfg.FS,
			Dir:     w.dir,
			Handle:  w.Handle,
			Standby: w.log.Standby,
			Fail:    fail,
		}
		err = s.site.Do(func() (err error) { store, err = w.kind.Open(env); return err })
	}
	if err != nil {
		s.env.Logger.Error("cannot open the local copy of a store", zap.String("topic", w.topic.Name), zap.Error(err))
		return err
	}

	c := &localCopy{store: s.results.newRecorder(store)}
	defer s.results.forget(c.store)
	c.replica = rsm.Start(w.log, c.store, rsm.Config{SnapshotBytes: s.cfg.SnapshotBytes, Serve: store.Run, Compacting: s.compacting})
	w.current.Store(c)
	defer w.current.Store(nil)
	defer context.AfterFunc(lifetime, replicaOf(c).Stop)()

	<-replicaOf(c).Done()
	return errors.Join(cmp.Or(context.Cause(lifetime), replicaOf(c).Err()), s.site.Do(store.Close))
}

func (w *worker) status() status.Machine {
	m := status.Machine{Topic: w.topic.Name}
	if c := w.current.Load(); c != nil {
		m = replicaOf(c).Status()
	}
	if m.Serving {
		w.failure.Store(nil)
	} else if failure := w.failure.Load(); failure != nil {
		m.Failure = *failure
	}
	return m
}

// removeDir removes the local copy of a store.
func (s *Service) removeDir(dir string) error {
	if err := RemoveDir(s.cfg.FS, dir); err != nil || s.cfg.Discard == nil {
		return err
	}
	return s.cfg.Discard(s.cfg.FS, dir, s.env.Logger)
}

// SharedDir names a directory, next to those of the stores, for files that they share.
const SharedDir = "shared"

// RemoveDir removes a store's directory or SharedDir. It renames it first, so that a crash cannot
// leave a part of it to be opened.
func RemoveDir(fs storage.FS, dir string) error {
	removed := strings.TrimSuffix(dir, removedSuffix) + removedSuffix
	if dir != removed {
		// What an earlier crash left would be in the way of the rename.
		if err := fs.RemoveAll(removed); err != nil {
			return err
		}
		if err := fs.Rename(dir, removed); errors.Is(err, os.ErrNotExist) {
			return nil
		} else if err != nil {
			return err
		}

		// The rename must be durable before the first file goes.
		parent, err := fs.OpenDir(fs.PathDir(dir))
		if err != nil {
			return err
		}
		if err := errors.Join(parent.Sync(), parent.Close()); err != nil {
			return err
		}
	}
	return fs.RemoveAll(removed)
}

const removedSuffix = ".removed"
