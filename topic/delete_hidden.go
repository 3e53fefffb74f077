package topic

import (
	"context"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// hiddenParts holds the active topics that are a part of another; see reserved.IsHidden. The deleter
// deletes each after its owner. A part cannot do that itself, because its replicas may be lost.
type hiddenParts map[raftlog.Incarnation]metastore.Topic

// update applies the changes of topics, and returns the parts whose owners are now permanently deleted.
func (h hiddenParts) update(meta *metastore.Store, changes []metastore.TopicChange) (orphans []metastore.Topic) {
	check := false
	for _, c := range changes {
		delete(h, c.Incarnation)
		switch t := c.New; {
		case t == nil:
			check = true
		case t.State == metastore.TopicActive && !t.IsSystem() && reserved.Kind(t.Name, t.Config) == reserved.PostponedPrefix:
			h[c.Incarnation] = *t
			check = true
		}
	}
	if !check {
		return nil
	}

	for _, t := range h {
		id, _ := reserved.OwnerOf(t.Name)
		if owner, err := meta.TopicByIncarnation(id); err == nil && owner.State == metastore.TopicDeleted {
			orphans = append(orphans, t)
		}
	}
	return orphans
}

// deleteOrphan deletes a hidden part, if a majority of the voters confirms the deletion of its owner.
func (d *deleter) deleteOrphan(ctx context.Context, t *metastore.Topic) error {
	owner, _ := reserved.OwnerOf(t.Name)
	if _, err := d.cfg.Meta.Confirm(ctx, metastore.IncarnationDead(owner)); err != nil {
		return err
	}
	return d.deleteIncarnation(ctx, *t, WithGrace(0))
}
