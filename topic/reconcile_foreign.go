package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// foreignDirs queues reports of foreign directories: topic directories whose incarnation marker
// is wrong or missing because they were copied, restored or renamed. The reconciler handles
// each in this order:
//
//	1  Close its replicas. CloseGroup waits for work in progress; readers go elsewhere.
//	2  Move the directory to quarantine.
//	3  Create a new one.
//	4  Reopen the replicas. One that had files has lost its log, and stays closed and out
//	   of quorums until it has a copy; see lostLog.
type foreignDirs struct {
	sync.Mutex
	all []foreignDir
}

// foreignDir is one report of a directory with a wrong or missing incarnation marker.
type foreignDir struct {
	incarnation storage.Incarnation
	marker      *storage.MarkerError
	under       *replica // the replica that was open in it, or nil
}

// noteForeign queues a report if err shows a wrong or missing incarnation marker. Any goroutine may
// call it.
func (rc *reconciler) noteForeign(i storage.Incarnation, under *replica, err error) {
	marker := local.ForeignMarker(err)
	if marker == nil {
		return
	}
	rc.foreign.Lock()
	rc.foreign.all = append(rc.foreign.all, foreignDir{i, marker, under})
	rc.foreign.Unlock()
	rc.m.needsPass.Broadcast()
}

// reconcileForeign quarantines the reported directories. A directory is reported by each of its
// users, so a report may concern one that was already replaced. It is therefore checked again,
// unless the reporting replica is still open: that log is no longer usable.
func (rc *reconciler) reconcileForeign(ctx context.Context) error {
	rc.foreign.Lock()
	all := rc.foreign.all
	rc.foreign.all = nil
	rc.foreign.Unlock()

	var errs []error
	for _, met := range all {
		d := rc.dirs[met.incarnation]
		if d == nil || d.gone {
			continue
		}

		open := met.under != nil && rc.m.replica(met.under.Address) == met.under
		if !open {
			// If the marker is unreadable now, the next attempt to open a log reports it again.
			if err := rc.m.cfg.Store.CheckTopicDir(d.Dir); local.ForeignMarker(err) == nil {
				errs = append(errs, err)
				continue
			}
		}

		if err := rc.quarantineForeign(ctx, d, met.marker); err != nil {
			errs = append(errs, fmt.Errorf("topic: quarantine %s: %w", d.Dir, err))
			rc.noteForeign(met.incarnation, nil, met.marker)
		}
	}
	return errors.Join(errs...)
}

// quarantineForeign closes the replicas in a directory with a bad incarnation marker, and
// quarantines it.
func (rc *reconciler) quarantineForeign(ctx context.Context, d *topicDir, marker *storage.MarkerError) error {
	rc.m.cfg.Logger.Error("topic directory has a wrong or missing incarnation marker; "+
		"quarantining it and copying its logs from other replicas",
		zap.String("dir", d.Dir), zap.Error(marker))

	rc.m.mu.Lock()
	var open []*replica
	for at, r := range rc.m.mu.replicas {
		if at.Incarnation == d.Incarnation {
			open = append(open, r)
			rc.m.mu.failures[at] = marker
		}
	}
	rc.m.mu.Unlock()
	for _, r := range open {
		rc.forget(r)
	}
	rc.endFills(d.Incarnation)

	ctx, cancel := clock.CancelAfter(ctx, installWait)
	defer cancel()
	if err := d.eachReplica(func(id storage.ReplicaID) error { return rc.m.cfg.Host.CloseGroup(ctx, id) }); err != nil {
		return err
	}

	if err := rc.quarantine(d.TopicDir, marker.Kind, marker.Error()); err != nil {
		return err
	}
	d.gone = true
	rc.m.detached.Broadcast()
	return nil
}

// makeDir creates or finds a topic's directory. It replaces one with a bad incarnation marker.
func (rc *reconciler) makeDir(ctx context.Context, t *metastore.Topic) (*topicDir, error) {
	d := rc.dirs[t.Incarnation]
	if d != nil && !d.gone {
		return d, nil
	}

	dir, err := rc.m.cfg.Store.CreateTopicDir(t.Name, t.Incarnation)
	if marker := local.ForeignMarker(err); marker != nil {
		d = rc.dir(storage.TopicDir{Dir: marker.Dir, Name: t.Name, Incarnation: t.Incarnation})
		if err := rc.quarantineForeign(ctx, d, marker); err != nil {
			return nil, err
		}
		dir, err = rc.m.cfg.Store.CreateTopicDir(t.Name, t.Incarnation)
	}
	if err != nil {
		return nil, err
	}

	d = rc.dir(storage.TopicDir{Dir: dir, Name: t.Name, Incarnation: t.Incarnation})
	d.gone = false
	return d, nil
}
