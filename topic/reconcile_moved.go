package topic

import (
	"context"
	"errors"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// heldReplica is a local replica, open or not.
type heldReplica struct {
	incarnation storage.Incarnation
	group       storage.GroupID
	partition   uint32 // set if this process has tried to open it
	// unwritten is set if the journal may have committed entries that the log files lack.
	unwritten bool
}

// detachMoved detaches the replicas that a finished or canceled move removed from this node.
// Replica IDs are never reused, so it cannot mistake a replica that the local metadata does not
// know yet for a removed one.
//
// Committed entries are first flushed to the log files, which are the last copy if the group
// turns out to have lost them. The files stay until the garbage collector has confirmed their
// removal.
func (rc *reconciler) detachMoved(ctx context.Context, s *scope) error {
	assigned := s.assigned
	wanted := make(map[storage.ReplicaID]bool, len(assigned))
	for _, a := range assigned {
		wanted[a.Replica] = true
	}
	if !rc.scanned {
		rc.holdEarlier(assigned)
	}

	dead := make(map[storage.ReplicaID]*replica) // nil if not open
	for _, ids := range within(s, rc.heldIDs) {
		for id := range ids {
			if !wanted[id] && rc.m.cfg.Meta.ReplicaDead(rc.held[id].group, id) {
				dead[id] = rc.replicaOf(id)
			}
		}
	}
	return rc.flushAndDetach(ctx, dead)
}

// flushAndDetach flushes the committed entries of replicas to their files, then detaches them.
// A nil replica is not open.
func (rc *reconciler) flushAndDetach(ctx context.Context, dead map[storage.ReplicaID]*replica) error {
	if len(dead) == 0 {
		return nil
	}
	rc.noteUnwritten(dead)

	var group sync.WaitGroup
	errs := make(chan error, len(dead))
	slots := make(chan struct{}, openAtOnce)
	gone := make(chan storage.ReplicaID, len(dead))
	for id, r := range dead {
		h := rc.held[id]
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			err := rc.writeOut(ctx, id, h, r)
			if err == nil {
				err = rc.m.cfg.Host.SetAside(ctx, id)
			}
			switch {
			case err == nil || errors.Is(err, raftlog.ErrUnknownReplica):
				gone <- id
			default:
				errs <- err
			}
		})
	}
	group.Wait()
	close(gone)
	close(errs)

	if len(gone) > 0 {
		rc.m.detached.Broadcast()
	}
	for id := range gone {
		delete(rc.heldIDs[rc.held[id].incarnation], id)
		delete(rc.held, id)
		rc.m.cfg.Logger.Info("detached replica that is no longer assigned to this node", zap.Stringer("replica", id))
	}
	return <-errs
}

// holdEarlier records the replicas of the assigned groups that earlier runs left on this node,
// while the startup scan is postponed. An old one cannot be flushed once its successor is open.
func (rc *reconciler) holdEarlier(assigned []metastore.NodeAssignment) {
	groups := make(map[storage.GroupID]storage.Incarnation, len(assigned))
	for _, a := range assigned {
		groups[a.Partition.Group] = a.Topic.Incarnation
	}
	for _, st := range rc.m.cfg.Host.Replicas() {
		if inc, ok := groups[st.Group]; ok && st.Status == storage.ReplicaLive {
			rc.hold(st.Replica, inc, st.Group)
		}
	}
}

// noteUnwritten marks the replicas that may need a flush. Marks are never cleared: a failed log
// reports where it ended, not what is durable, and only the next process reopens it.
func (rc *reconciler) noteUnwritten(dead map[storage.ReplicaID]*replica) {
	mark := func(id storage.ReplicaID) {
		h := rc.held[id]
		h.unwritten = true
		rc.held[id] = h
	}

	open := 0
	for id, r := range dead {
		if r != nil {
			mark(id)
			open++
		}
	}
	if open == len(dead) {
		return
	}

	for _, st := range rc.m.cfg.Host.Replicas() {
		if _, is := dead[st.Replica]; is && st.Hard.Commit > st.Log.LastIndex {
			mark(st.Replica)
		}
	}
}

// writeOut stops a replica and flushes its committed entries, which the journal drops once it
// is detached. r is nil if it is not open. After an error the journal still has the entries.
func (rc *reconciler) writeOut(ctx context.Context, id storage.ReplicaID, h heldReplica, r *replica) error {
	ctx, cancel := clock.CancelAfter(ctx, closeWait)
	defer cancel()

	if r != nil {
		err := r.Group.Flush(ctx)
		if err != nil && ctx.Err() != nil {
			return err
		}
		rc.forget(r) // waiters move on to other replicas
		return err
	}

	if !h.unwritten {
		return nil
	}
	err := rc.replay(ctx, id, h)
	var damage *storage.DamageError
	var marker *storage.MarkerError
	var state *raftlog.StateError
	if errors.As(err, &damage) || errors.As(err, &marker) || errors.As(err, &state) {
		rc.m.cfg.Logger.Error("detaching replica without flushing its committed entries from the journal",
			zap.Stringer("replica", id),
			zap.Error(err))
		return nil
	}
	return err
}

// replay opens a replica just long enough to flush its committed entries. It exchanges no
// messages with peers.
func (rc *reconciler) replay(ctx context.Context, id storage.ReplicaID, h heldReplica) error {
	t, err := rc.m.cfg.Meta.TopicByIncarnation(h.incarnation)
	if errors.Is(err, metastore.ErrTopicNotFound) { // lost in a forced recovery
		t.Name = h.incarnation.String()
	} else if err != nil {
		return err
	}

	part, err := partition.New(partition.Config{
		Topic:       t.Name,
		Incarnation: h.incarnation,
		Clock:       rc.m.cfg.Clock,
		Builders:    &rc.m.builders,
	})
	if err != nil {
		return err
	}
	defer part.Close()

	if err := rc.m.cfg.Host.CloseGroup(ctx, id); err != nil { // an earlier attempt may have left it open
		return err
	}
	g, err := rc.m.cfg.Host.OpenGroup(raftlog.GroupOptions{Group: h.group, Replica: id, Machine: part, LogIsState: true})
	if errors.Is(err, raftlog.ErrUnknownReplica) {
		return nil
	} else if err != nil {
		return err
	}

	part.Bind(g)
	return g.Flush(ctx) // detaching or retrying closes the group
}

// replicaOf returns the open replica with the id, or nil.
func (rc *reconciler) replicaOf(id storage.ReplicaID) *replica {
	h := rc.held[id]
	if r := rc.m.replica(address{Incarnation: h.incarnation, Partition: h.partition}); r != nil && r.ID == id {
		return r
	}
	return nil
}

// hold notes a replica that is, or may be, in the node's journal.
func (rc *reconciler) hold(id storage.ReplicaID, i storage.Incarnation, g storage.GroupID) {
	h := rc.held[id]
	h.incarnation = i
	h.group = g
	rc.held[id] = h
	if rc.heldIDs[i] == nil {
		rc.heldIDs[i] = map[storage.ReplicaID]bool{}
	}
	rc.heldIDs[i][id] = true
}

// holdAssigned notes a replica that is about to be opened, and so may be in the node's journal.
func (rc *reconciler) holdAssigned(a metastore.NodeAssignment) {
	rc.hold(a.Replica, a.Topic.Incarnation, a.Partition.Group)
	h := rc.held[a.Replica]
	h.partition = a.Partition.Index
	rc.held[a.Replica] = h
}

// heldOf returns a topic's local replicas, with nil for those that are not open.
func (rc *reconciler) heldOf(i storage.Incarnation) map[storage.ReplicaID]*replica {
	all := map[storage.ReplicaID]*replica{}
	for id := range rc.heldIDs[i] {
		all[id] = rc.replicaOf(id)
	}
	return all
}

// forgetHeld forgets the replicas of a deleted topic.
func (rc *reconciler) forgetHeld(i storage.Incarnation) {
	for id := range rc.heldIDs[i] {
		delete(rc.held, id)
	}
	delete(rc.heldIDs, i)
}
