package rejoin

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/node/metadir"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// lastView is what a data directory remembers of its cluster.
type lastView struct {
	members     []metastore.Member
	others      []metastore.Member // the members without this node
	needsOthers bool               // the node is known not to be the only voter
}

// readLastView returns the zero value if the metadata is missing or unreadable. Opening it reports the latter.
func (n *Node) readLastView(state membership.State) lastView {
	off, err := storage.ReadOffline(n.FS, n.Dir)
	if err != nil {
		return lastView{}
	}
	i := slices.IndexFunc(off.Replicas, func(st storage.ReplicaState) bool {
		return st.Group == raftlog.MetadataGroup && st.Status == storage.ReplicaLive
	})
	if i < 0 {
		return lastView{}
	}

	own := off.Replicas[i]
	meta, err := metadir.ReadOffline(n.FS, n.Dir, off, state, own.Replica)
	if err != nil {
		return lastView{}
	}

	alone := func(c raftlog.ConfState) bool { return slices.Equal(c.Voters, []raftlog.ReplicaID{own.Replica}) }
	return lastView{
		members:     meta.Members,
		others:      slices.DeleteFunc(slices.Clone(meta.Members), func(m metastore.Member) bool { return m.Replica == own.Replica }),
		needsOthers: !slices.ContainsFunc(raftlog.LogEndOf(own, meta.Applied).Confs, alone),
	}
}

// returnConfig configures a joiner that also tries the nodes that have contacted this one, and the last known members.
func (n *Node) returnConfig(ctx context.Context, last lastView) membership.JoinerConfig {
	cfg := n.JoinerConfig()
	discovered := cfg.Known
	cfg.Known = func() []string {
		addrs := n.Net.Addrs()
		if discovered != nil {
			addrs = append(addrs, discovered()...)
		}
		for _, m := range last.others {
			addrs = append(addrs, m.Addr)
		}
		return append(addrs, n.Discover(ctx)...)
	}
	return cfg
}
