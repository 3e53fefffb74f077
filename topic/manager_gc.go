package topic

import (
	"context"
	"errors"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/gc"
)

// Reclaimed is what a node gave back to its disk for one claim.
type Reclaimed struct {
	Incarnation storage.Incarnation
	Replica     storage.ReplicaID // 0: all that was here of the incarnation
	Dirs        []string          // relative to the node's directory, as they were called
	Bytes       int64             // of the files in them
}

// ReclaimRefusal is why something that could be reclaimed was not, for now.
type ReclaimRefusal struct {
	Incarnation storage.Incarnation
	Replica     storage.ReplicaID       // 0: all that is here of the incarnation
	Reason      metastore.ConfirmReason // "": it was not a confirmation that failed
	Err         error
}

// gcOwner implements gc.Owner.
type gcOwner struct{ m *Manager }

func (o gcOwner) Scan() { o.m.survey() }
func (o gcOwner) Kept(what gc.Remains, why error) {
	o.m.kept.note(keptKey{what.Incarnation, what.Replica}, why)
}

func (o gcOwner) HasLeft(ctx context.Context, what gc.Remains) (longer bool, err error) {
	err = o.m.hasLeft(ctx, what)
	return errors.As(err, new(*LongerCopyError)), err
}

func (o gcOwner) Reclaimed(what gc.Remains, d storage.Destroyed) {
	o.m.noteReclaimed(Reclaimed{what.Incarnation, what.Replica, d.Dirs, d.Bytes})
	// Whoever came to know of the incarnation again while its files were there.
	o.m.keep(o.m.alive)
}

func (o gcOwner) Refused(what gc.Remains, reason metastore.ConfirmReason, err error) {
	if f := o.m.cfg.OnReclaimRefused; f != nil {
		o.m.kept.telling.Lock()
		defer o.m.kept.telling.Unlock()
		f(ReclaimRefusal{what.Incarnation, what.Replica, reason, err})
	}
}
