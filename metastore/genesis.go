package metastore

import (
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// maxVoters is the maximum number of voters in the initial metadata group. Further members are
// learners.
const maxVoters = 5

// MetaLogDir is the directory of the metadata log, relative to the node's directory.
const MetaLogDir = "meta/log"

// Genesis is the cluster's initial configuration, which forms the metadata at index 1. It is
// immutable and identical on all initial members. On a node that joined later, it has no
// Members.
type Genesis struct {
	ClusterID raftlog.ClusterID
	Epoch     uint64   // recovery epoch, below 65536; 0 unless there was a forced recovery
	Members   []Member // at least one, with distinct IDs, names and nonces
	// Recovered is the epoch of the last forced recovery applied to this node, or 0. It is
	// local and not part of the replicated state.
	Recovered uint64
}

// epoch returns this node's recovery epoch.
func (g Genesis) epoch() uint64 { return max(g.Epoch, g.Recovered) }

// joined reports whether the node joined an existing cluster, and so gets its state and log
// from the leader.
func (g Genesis) joined() bool { return len(g.Members) == 0 }

// Begin returns the start of the metadata log: after the initial configuration, or empty on a
// node that joined.
func (g Genesis) Begin() *raftlog.Begin {
	if g.joined() {
		return &raftlog.Begin{Dir: MetaLogDir}
	}

	conf := raftlog.ConfState{}
	for i, m := range g.Members {
		if i < maxVoters {
			conf.Voters = append(conf.Voters, m.Replica)
		} else {
			conf.Learners = append(conf.Learners, m.Replica)
		}
	}
	return &raftlog.Begin{Dir: MetaLogDir, Index: genesisIndex, Term: genesisTerm, Conf: conf}
}

// Position of the initial configuration in the metadata log. Raft treats it as committed.
const (
	genesisIndex raftlog.Index = 1
	genesisTerm  raftlog.Term  = 1
)

// checkIDs validates the cluster ID and the recovery epochs.
func (g Genesis) checkIDs() error {
	if g.ClusterID.IsZero() {
		return invalid("Genesis.ClusterID", g.ClusterID, "not zero")
	}
	if g.Epoch > maxEpoch {
		return invalid("Genesis.Epoch", g.Epoch, "0 to %d", maxEpoch)
	}
	if g.Recovered > maxEpoch {
		return invalid("Genesis.Recovered", g.Recovered, "0 to %d", maxEpoch)
	}
	return nil
}

// check validates the initial configuration of a node that bootstraps the cluster.
func (g Genesis) check() error {
	if err := g.checkIDs(); err != nil {
		return err
	}
	if len(g.Members) == 0 {
		return invalid("Genesis.Members", 0, "one or more")
	}

	nodes := map[raftlog.NodeID]bool{}
	replicas := map[raftlog.ReplicaID]bool{}
	nonces := map[raftlog.Nonce]bool{}
	names := map[string]bool{}
	for _, m := range g.Members {
		if err := checkMember(m); err != nil {
			return err
		}
		if epoch, n := splitID(uint64(m.Node)); epoch != g.Epoch || n == 0 {
			return invalid("Genesis.Members.Node", m.Node, "an id of recovery epoch %d", g.Epoch)
		}
		if epoch, n := splitID(uint64(m.Replica)); epoch != g.Epoch || n == 0 {
			return invalid("Genesis.Members.Replica", m.Replica, "an id of recovery epoch %d", g.Epoch)
		}

		if nodes[m.Node] || replicas[m.Replica] || nonces[m.Nonce] || names[m.Name] {
			return invalid("Genesis.Members", m.Name, "members with distinct names, nonces and ids")
		}
		nodes[m.Node] = true
		replicas[m.Replica] = true
		nonces[m.Nonce] = true
		names[m.Name] = true
	}
	return nil
}

func checkMember(m Member) error {
	if len(m.Name) < 1 || len(m.Name) > maxMemberName {
		return invalid("Member.Name", m.Name, "1 to %d bytes", maxMemberName)
	}
	if m.Nonce.IsZero() {
		return invalid("Member.Nonce", m.Nonce, "not zero")
	}
	return checkAddr(m.Addr)
}

func checkAddr(addr string) error {
	if len(addr) > maxAddr || strings.ContainsAny(addr, "\x00\r\n") {
		return invalid("Member.Addr", addr, "up to %d bytes without line breaks or NUL", maxAddr)
	}
	return nil
}
