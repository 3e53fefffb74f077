package topic

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// purge durably detaches the replicas of deleted and unknown topics, and moves their
// directories to quarantine. It removes nothing: only the garbage collector does, with proof.
func (rc *reconciler) purge(ctx context.Context, s *scope) error {
	var errs []error
	purged := false
	for inc, d := range within(s, rc.dirs) {
		if !s.unassigned(inc) {
			continue
		}
		switch gone, err := rc.purgeTopic(ctx, d); {
		case err != nil:
			errs = append(errs, fmt.Errorf("topic: purge %s: %w", d.Dir, err))
		case gone:
			delete(rc.dirs, inc)
			rc.forgetHeld(inc)
			purged = true
			rc.m.detached.Broadcast()
		}
	}

	if purged {
		rc.m.deleted.Broadcast() // entries may have been cached during this pass
	}
	return errors.Join(errs...)
}

// startupScan runs scanDirs once, before any replica is opened. If that has not succeeded
// within Config.StartupSweepWait, replicas are opened anyway and the scan is retried every
// Config.SweepInterval. An error stops the pass. The duration is the time until the retry, or
// 0.
func (rc *reconciler) startupScan(ctx context.Context) (time.Duration, error) {
	if rc.scanned {
		return 0, nil
	}

	now := time.Now()
	if wait := rc.scanAt.Sub(now); wait > 0 {
		return wait, nil
	}
	late := !now.Before(rc.startBy)
	if late && rc.scanAt.IsZero() {
		return rc.postponeScan("it did not succeed within StartupSweepWait", nil)
	}

	err := rc.scanDirs(ctx)
	switch {
	case err == nil:
		rc.scanned = true
		close(rc.m.scanned)
		return 0, nil
	case late:
		return rc.postponeScan("the scan failed", err)
	}
	return 0, err
}

func (rc *reconciler) postponeScan(why string, err error) (time.Duration, error) {
	rc.m.cfg.Logger.Warn("postponing the startup scan of topic directories: "+why,
		zap.Duration("in", rc.m.cfg.SweepInterval), zap.Error(err))
	rc.scanAt = time.Now().Add(rc.m.cfg.SweepInterval)
	return rc.m.cfg.SweepInterval, nil
}

// scanDirs records the directories and replicas from earlier runs. It lists them before a
// linearizable read, so an unknown topic cannot simply be new. Moved replicas are left to the next
// reconciliation, so that a failed flush delays nothing else.
func (rc *reconciler) scanDirs(ctx context.Context) error {
	found, err := rc.m.cfg.Store.TopicDirs()
	if err != nil {
		return err
	}
	if err := rc.m.cfg.Meta.Barrier(ctx); err != nil {
		return err
	}
	assigned, err := rc.m.cfg.Meta.ListAssignments(rc.m.cfg.Node)
	if err != nil {
		return err
	}

	assignedDirs, err := rc.classifyDirs(found, assigned)
	if err != nil {
		return err
	}
	return rc.holdJournaled(assignedDirs)
}

// classifyDirs returns the incarnations of the assigned topics, by directory. It quarantines misnamed
// directories, and records the remaining ones for purge.
func (rc *reconciler) classifyDirs(found []storage.TopicDir, assigned []metastore.NodeAssignment) (map[string]storage.Incarnation, error) {
	named := map[storage.Incarnation]string{}
	for _, a := range assigned {
		named[a.Topic.Incarnation] = a.Topic.Name
	}

	assignedDirs := map[string]storage.Incarnation{}
	for _, t := range found {
		name, ok := named[t.Incarnation]
		switch {
		case ok && name == t.Name:
			if t.Foreign != nil {
				rc.m.cfg.Logger.Error("topic directory's name does not match its incarnation marker", zap.String("dir", t.Dir), zap.Error(t.Foreign))
			}
			assignedDirs[t.Dir] = t.Incarnation
		case ok || t.Name == "": // no replica can have been opened in it
			if err := rc.quarantine(t, storage.ReasonMisnamed, "its name is not <topic>@<incarnation>"); err != nil {
				return nil, err
			}
		default:
			rc.dir(t)
		}
	}
	return assignedDirs, nil
}

// holdJournaled records the live replicas of the journal that are in assignedDirs or another known directory.
func (rc *reconciler) holdJournaled(assignedDirs map[string]storage.Incarnation) error {
	states := rc.m.cfg.Host.Replicas()
	if states == nil { // a directory must not move while its replicas are unknown
		return raftlog.Retry(raftlog.ErrClosed)
	}

	known := make(map[string]*topicDir, len(rc.dirs))
	for _, d := range rc.dirs {
		known[d.Dir] = d
	}

	for _, st := range states {
		if st.Status != storage.ReplicaLive {
			continue
		}
		if inc, ok := assignedDirs[path.Dir(st.Dir)]; ok {
			rc.hold(st.Replica, inc, st.Group)
		}
		for dir := path.Dir(st.Dir); dir != "." && dir != "/"; dir = path.Dir(dir) {
			if d := known[dir]; d != nil {
				d.replicas[st.Replica] = true
				rc.hold(st.Replica, d.Incarnation, st.Group) // it may have moved away since
			}
		}
	}
	return nil
}

// purgeTopic quarantines the directory of a deleted or unknown topic. It returns false if the
// topic exists; the directory then stays even if all its replicas have moved away.
func (rc *reconciler) purgeTopic(ctx context.Context, d *topicDir) (gone bool, err error) {
	t, err := rc.m.cfg.Meta.TopicByIncarnation(d.Incarnation)
	kind := storage.ReasonUnknown
	text := "the metadata has no record of its topic"
	switch {
	case err == nil && t.State == metastore.TopicDeleted:
		kind = storage.ReasonDeleted
		text = "its topic was deleted"

		if rc.m.cfg.QuarantineGrace > 0 { // the records may be restored later, and after a crash some are only in the journal
			closed := rc.heldOf(d.Incarnation)
			maps.DeleteFunc(closed, func(_ storage.ReplicaID, open *replica) bool { return open != nil })
			if err := rc.flushAndDetach(ctx, closed); err != nil {
				return false, err
			}
		}
	case err == nil:
		return false, nil
	case !errors.Is(err, metastore.ErrTopicNotFound):
		return false, err
	default: // never deleted, so these files may be the last copy
		if err := rc.flushAndDetach(ctx, rc.heldOf(d.Incarnation)); err != nil {
			return false, err
		}
	}

	if err := rc.detachAll(ctx, d); err != nil {
		return false, err
	}
	if marker := local.ForeignMarker(rc.m.cfg.Store.CheckTopicDir(d.Dir)); marker != nil && !d.gone {
		kind = marker.Kind
		text += ", and " + marker.Error()
	}
	return true, rc.quarantine(d.TopicDir, kind, text)
}

func (rc *reconciler) quarantine(t storage.TopicDir, kind storage.ReasonKind, text string) error {
	err := rc.m.cfg.Store.QuarantineTopic(t, storage.Reason{Kind: kind, Text: text, At: rc.m.cfg.Clock.Now()})
	if errors.Is(err, fs.ErrNotExist) {
		return nil // an earlier attempt moved it and then failed
	}
	if err == nil {
		rc.m.cfg.Logger.Info("a topic's directory was moved to quarantine",
			zap.String("dir", t.Dir),
			zap.String("kind", string(kind)),
			zap.String("reason", text))
	}
	return err
}

// detachAll concurrently detaches all replicas of a topic.
func (rc *reconciler) detachAll(ctx context.Context, d *topicDir) error {
	rc.drop(d.Incarnation)
	rc.endFills(d.Incarnation)
	return d.eachReplica(func(id storage.ReplicaID) error {
		if err := rc.m.cfg.Host.SetAside(ctx, id); !errors.Is(err, raftlog.ErrUnknownReplica) {
			return err
		}
		return nil
	})
}

// eachReplica calls f concurrently for all replicas and returns the first error.
func (d *topicDir) eachReplica(f func(storage.ReplicaID) error) error {
	var group sync.WaitGroup
	errs := make(chan error, len(d.replicas))
	slots := make(chan struct{}, openAtOnce)
	for id := range d.replicas {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			if err := f(id); err != nil {
				errs <- err
			}
		})
	}
	group.Wait()
	close(errs)
	return <-errs
}

// drop ends the calls of a topic's replicas and forgets them.
func (rc *reconciler) drop(i storage.Incarnation) {
	for _, r := range rc.heldOf(i) {
		if r == nil {
			continue
		}
		rc.m.mu.Lock()
		delete(rc.m.mu.replicas, r.Address)
		rc.m.mu.Unlock()
		r.end()
		r.part.Close()
	}
}
