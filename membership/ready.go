package membership

import "time"

// ReadyFacts is a snapshot of the inputs to a node's readiness.
type ReadyFacts struct {
	// Removed reports whether this node has learned of its removal from the cluster.
	Removed bool
	// Leader reports whether this node knows a metadata leader, and Leads whether it is that
	// leader.
	Leader, Leads bool
	// SinceContact is the time since the last contact with the current term's leader. It is
	// negative if there has been none.
	SinceContact time.Duration
	// CaughtUp reports whether the local metadata has caught up at least once.
	CaughtUp bool
}

// Unready is the reason that a node is not ready.
type Unready uint8

const (
	// UnreadyNot means that the node is ready.
	UnreadyNot Unready = iota
	// UnreadyRemoved means that the node was permanently removed from the cluster.
	UnreadyRemoved
	// UnreadyNoLeader means that the node knows no metadata leader.
	UnreadyNoLeader
	// UnreadySilent means that the node has had no contact with the leader within the timeout.
	UnreadySilent
	// UnreadyCatchingUp means that the node's metadata may be stale.
	UnreadyCatchingUp
)

func (u Unready) String() string {
	switch u {
	case UnreadyNot:
		return "ready"
	case UnreadyRemoved:
		return "removed from the cluster"
	case UnreadyNoLeader:
		return "no known metadata leader"
	case UnreadySilent:
		return "no recent contact with the metadata leader"
	default:
		return "catching up"
	}
}

// Ready returns UnreadyNot if a node can serve, and otherwise the reason that it cannot. A
// ready node is the leader or has had contact with the leader within the duration contact, and
// has caught up at least once. Elapsed time alone never makes a node ready, and a removed node
// is never ready.
func Ready(f ReadyFacts, contact time.Duration) Unready {
	switch {
	case f.Removed:
		return UnreadyRemoved
	case !f.Leader && !f.Leads:
		return UnreadyNoLeader
	case !f.Leads && (f.SinceContact < 0 || f.SinceContact > contact):
		return UnreadySilent
	case !f.CaughtUp:
		return UnreadyCatchingUp
	}
	return UnreadyNot
}
