// Package metadir manages a node's metadata directory before the metadata store is open: its paths,
// its settings file, the initial metadata, and reading the database offline.
package metadir

import (
	"iter"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Name is the metadata directory, relative to the data directory.
const Name = "meta"

// Path returns the metadata directory of a data directory.
func Path(fsys storage.FS, dataDir string) string { return fsys.PathJoin(dataDir, Name) }

// DB returns the directory of the metadata database.
func DB(fsys storage.FS, dataDir string) string { return fsys.PathJoin(dataDir, Name, "db") }

// ReadOffline reads the metadata as of the last entry of the node's own log.
func ReadOffline(
	fsys storage.FS, dataDir string, off *storage.Offline, state membership.State, replica raftlog.ReplicaID,
) (*metastore.Offline, error) {
	var st storage.ReplicaState
	for _, have := range off.Replicas {
		if have.Replica == replica && have.Group == raftlog.MetadataGroup {
			st = have
		}
	}

	return metastore.ReadOffline(metastore.OfflineConfig{
		FS:      fsys,
		Dir:     DB(fsys, dataDir),
		Reset:   st.Log.Reset,
		Genesis: Genesis(state, off.Identity.Name, off.Identity.Nonce),
		Log: func(above raftlog.Index, conf raftlog.ConfState) iter.Seq2[raftlog.Entry, error] {
			return raftlog.EntriesAbove(st, above, conf, func(yield func(storage.Entry, error) bool) {
				for f, err := range off.Frames(replica) {
					e := storage.Entry{}
					if err == nil {
						e = storage.Entry{Index: f.Index, Term: f.Term, Kind: f.Kind, Data: f.Payload}
					}
					if !yield(e, err) {
						return
					}
				}
			})
		},
	})
}

// Genesis returns the initial metadata of the node with the given name and directory nonce.
func Genesis(state membership.State, name string, nonce raftlog.Nonce) metastore.Genesis {
	place, _ := state.Place(name, nonce)
	g := metastore.Genesis{ClusterID: place.ClusterID, Epoch: place.Epoch}
	f := state.Adopted
	if f == nil {
		return g
	}

	if state.Recovered != nil {
		node, _ := f.Node(name, nonce)
		if place.Replica != raftlog.ReplicaID(node) {
			return g // a recovery discarded its metadata
		}
		g.Epoch = 0
		g.Recovered = place.Epoch
	}

	for i, m := range f.Members {
		g.Members = append(g.Members, metastore.Member{
			Node:    raftlog.NodeID(i + 1),
			Name:    m.Name,
			Nonce:   m.Nonce,
			Replica: raftlog.ReplicaID(i + 1),
			Addr:    m.Addr,
		})
	}
	return g
}

// Survivors returns the survivors of a recovery, for a node without metadata.
func Survivors(r *membership.Recovered) []metastore.Member {
	var members []metastore.Member
	for _, m := range r.Members {
		members = append(members, metastore.Member{Node: m.Node, Name: m.Name, Replica: m.Replica, Addr: m.Addr})
	}
	return members
}
