package move

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A store runs where the first partition of its topic is. On a new replica it starts with the move,
// but may load for much longer than the log takes to copy.

// A storeCopy is a store on one node.
type storeCopy struct {
	node     standing.State
	store    status.StoreState
	reported bool // store is known
}

func (c storeCopy) serves() bool { return c.node != standing.Down && c.store == status.StoreServing }

// awaitsStore reports whether the old copy must stay for the sake of its store. added is nil if the
// move only removes it, and kept are the copies that the move leaves alone.
func awaitsStore(old storeCopy, added *storeCopy, kept []storeCopy) bool {
	useless := old.node == standing.Down || (old.reported && old.store != status.StoreServing && old.store != status.StoreLoading)
	if useless || (added != nil && added.serves()) {
		return false
	}

	// A move that need not happen can take its time.
	if old.node == standing.Counts && added != nil {
		return true
	}

	// A store can be loaded again, but a log that loses its majority cannot.
	lasts := func(c storeCopy) bool { return c.node.Serves() }
	if old.node == standing.Stopping && !standing.Majority(append(slices.Clip(kept), old), lasts) {
		return false
	}
	return !slices.ContainsFunc(kept, storeCopy.serves)
}

// awaitsStore applies the function of that name to the move of r's partition.
func (mv *Mover) awaitsStore(r *local.Replica, place metastore.Partition, copies memberCopies) bool {
	if mv.Briefs == nil || place.Index != 0 || place.Target.Remove == 0 {
		return false
	}
	t, err := mv.Env.Meta.TopicByIncarnation(r.Incarnation)
	if err != nil || !reserved.RunsStore(&t) {
		return false
	}

	on := func(node storage.NodeID) storeCopy {
		c := storeCopy{node: copies[node].State()}
		if brief := mv.Briefs.Of(node); brief != nil {
			c.store = status.StoreIn(brief.Machines, t.Name)
			c.reported = true
		}
		return c
	}

	var added *storeCopy
	if place.Target.Adds() {
		added = new(on(place.Target.Add.Node))
	}
	var kept []storeCopy
	for _, a := range place.Replicas {
		if a.Replica != place.Target.Remove {
			kept = append(kept, on(a.Node))
		}
	}
	return awaitsStore(on(local.NodeOf(place, place.Target.Remove)), added, kept)
}

// storeBytes returns the size of the database of the store that runs with r, if any.
func (mv *Mover) storeBytes(r *local.Replica) int64 {
	if stores := mv.Stores.Load(); stores != nil && r.Partition == 0 {
		return (*stores).DiskBytes(r.Incarnation)
	}
	return 0
}

// storeLoaded returns a count that rises while the store that runs with r loads.
func (mv *Mover) storeLoaded(r *local.Replica) uint64 {
	if stores := mv.Stores.Load(); stores != nil && r.Partition == 0 {
		return (*stores).Loaded(r.Incarnation)
	}
	return 0
}
