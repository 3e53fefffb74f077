// Package recovery does the disk work of a forced recovery on a stopped node. [Survey] reads its
// directory, membership.PlanRecovery decides, and [Apply] changes the directory accordingly.
package recovery

import (
	"errors"

	"github.com/stelelog/stele/internal/node/metadir"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Survey describes the data directory of a stopped node. It locks the directory and changes nothing.
// It uses cfg.FS, Dir, Name and Cluster.
func Survey(cfg storage.Config) (_ membership.Survey, err error) {
	if _, err := cfg.FS.Stat(cfg.Dir); err != nil {
		return membership.Survey{}, err
	}
	lock, err := storage.LockDir(cfg.FS, cfg.Dir)
	if err != nil {
		return membership.Survey{}, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	off, err := storage.ReadOffline(cfg.FS, cfg.Dir)
	if err != nil {
		return membership.Survey{}, err
	}
	id := &off.Identity
	if err := id.Unfinished(cfg.Dir); err != nil && id.Fenced == 0 { // a fenced directory has not been modified yet
		return membership.Survey{}, err
	}
	if err := checkIdentity(cfg, id); err != nil {
		return membership.Survey{}, err
	}

	state, err := membership.DecodeState(id.Genesis)
	if err != nil {
		return membership.Survey{}, err
	}
	place, _ := state.Place(id.Name, id.Nonce)
	s := membership.Survey{
		Version:   1,
		Cluster:   id.Cluster,
		ClusterID: membership.ID(id.ClusterID),
		Epoch:     id.Epoch,
		Name:      id.Name,
		Node:      id.Node,
		Nonce:     membership.ID(id.Nonce),
		Replica:   place.Replica,
		Logs:      []raftlog.LogEnd{},
		Fenced:    id.Fenced,
		Awaits:    membership.ID(id.Recovering.Plan),
	}

	settings, err := metadir.ReadSettings(cfg.FS, cfg.Dir, metadir.Settings{SegmentBytes: place.SegmentBytes})
	if err != nil {
		return membership.Survey{}, err
	}
	s.SegmentBytes = settings.SegmentBytes

	meta, err := metadir.ReadOffline(cfg.FS, cfg.Dir, off, state, place.Replica)
	if err != nil {
		return membership.Survey{}, err
	}
	s.Metadata = membership.Surveyed(meta)
	s.Plan = meta.Plan
	s.Damaged = meta.Diverged != nil
	if r := state.Recovered; r != nil {
		s.Plan = r.Plan // the metadata may predate that recovery
	}

	for _, st := range off.Replicas {
		var machine raftlog.Index
		if st.Replica == place.Replica {
			machine = meta.Applied
		}
		s.Logs = append(s.Logs, raftlog.LogEndOf(st, machine))
	}
	return s, nil
}

// checkIdentity checks that id has the configured node and cluster names.
func checkIdentity(c storage.Config, id *storage.Identity) error {
	path := c.FS.PathJoin(c.Dir, "IDENTITY")
	switch {
	case id.Name != c.Name:
		return &storage.IdentityError{Path: path, Field: "node name", Have: id.Name, Want: c.Name}
	case id.Cluster != c.Cluster:
		return &storage.IdentityError{Path: path, Field: "cluster name", Have: id.Cluster, Want: c.Cluster}
	}
	return nil
}
