package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/local"
)

// A topic's directory on this node may turn out to be another one: copied, restored,
// renamed, or without its marker (package storage, log_foreign.go). It is noticed when
// the directory is to be used, when a replica is opened in it, or under replicas that
// are open. Then, in this order:
//
//	1  every replica in it is closed, so nothing is applied, served, filled, or
//	   read for a digest any more: CloseGroup waits for what is under way, and what it
//	   stored goes with its Partition. Readers go on elsewhere
//	2  the directory goes to quarantine, whole, with what its marker said
//	3  a fresh one is made
//	4  the replicas are opened again. One that had files has lost its log, and says
//	   so: it is closed, in none of its group's quorums, until it has a copy of
//	   another replica's (reconcile_restore.go)
type strangers struct {
	sync.Mutex
	all []stranger
}

// stranger is what was met in the directory of a topic.
type stranger struct {
	incarnation storage.Incarnation
	marker      *storage.MarkerError
	under       *replica // whose log was open in it, or nil
}

// noteForeign notes that the directory of a topic is another one. It is called by
// whoever notices.
func (rc *reconciler) noteForeign(i storage.Incarnation, under *replica, err error) {
	marker := local.ForeignMarker(err)
	if marker == nil {
		return
	}
	rc.foreign.Lock()
	rc.foreign.all = append(rc.foreign.all, stranger{i, marker, under})
	rc.foreign.Unlock()
	rc.m.broke.Broadcast()
}

// tendForeign moves the directories aside that were found to be others. All logs of one
// are told, one after the other, and whoever was about to open or to fill one meets it,
// too: the last of them may speak of a directory that was replaced already. So it is
// looked at again. If it is right now, only a replica that is still open in it counts:
// its log was disowned.
func (rc *reconciler) tendForeign(ctx context.Context) error {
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
			// If the marker cannot be read now, whoever opens a log there next meets it.
			if err := rc.m.cfg.Store.CheckTopicDir(d.Dir); local.ForeignMarker(err) == nil {
				errs = append(errs, err)
				continue
			}
		}
		if err := rc.setDirAside(ctx, d, met.marker); err != nil {
			errs = append(errs, fmt.Errorf("topic: set %s aside: %w", d.Dir, err))
			rc.noteForeign(met.incarnation, nil, met.marker)
		}
	}
	return errors.Join(errs...)
}

// setDirAside closes what is open in a directory that is another one, and moves it to
// quarantine.
func (rc *reconciler) setDirAside(ctx context.Context, d *topicDir, marker *storage.MarkerError) error {
	rc.m.cfg.Logger.Error("a topic's directory is not what was made here: it is moved to quarantine, and its replicas get copies of others",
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
	ctx, cancel := clock.WithTimeout(ctx, rc.m.cfg.Clock, installWait)
	defer cancel()
	if err := d.eachReplica(func(id storage.ReplicaID) error { return rc.m.cfg.Host.CloseGroup(ctx, id) }); err != nil {
		return err
	}
	if err := rc.quarantine(d.TopicDir, marker.Kind, marker.Error()); err != nil {
		return err
	}
	d.gone = true
	rc.m.aside.Broadcast()
	return nil
}

// makeDir makes the directory of a topic, or finds it. One that is another is set
// aside first.
func (rc *reconciler) makeDir(ctx context.Context, t *metastore.Topic) (*topicDir, error) {
	d := rc.dirs[t.Incarnation]
	if d != nil && !d.gone {
		return d, nil
	}
	dir, err := rc.m.cfg.Store.CreateTopicDir(t.Name, t.Incarnation)
	if marker := local.ForeignMarker(err); marker != nil {
		d = rc.dir(storage.TopicDir{Dir: marker.Dir, Name: t.Name, Incarnation: t.Incarnation})
		if err := rc.setDirAside(ctx, d, marker); err != nil {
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
