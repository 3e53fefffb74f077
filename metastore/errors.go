package metastore

import (
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/raftlog"
)

// Errors of the store. Each comment names the error's outcome: Retry matches raftlog.ErrRetry,
// Refused matches raftlog.ErrRefused, and Unknown matches raftlog.ErrOutcomeUnknown.
var (
	// ErrTopicExists means that another topic has the name, ignoring case. Its outcome is
	// Refused.
	ErrTopicExists = raftlog.Refused(errors.New("metastore: the topic exists"))
	// ErrTopicNotFound means that the topic does not exist or was deleted. Its outcome is
	// Refused.
	ErrTopicNotFound = raftlog.Refused(errors.New("metastore: no such topic"))
	// ErrTopicDeleting means that the topic is being deleted. Its name becomes free afterwards.
	// The outcome is Retry.
	ErrTopicDeleting = raftlog.Retry(errors.New("metastore: the topic is being deleted"))
	// ErrTopicRestoring means that the topic is being undeleted. It can be read and written
	// afterwards. The outcome is Retry.
	ErrTopicRestoring = raftlog.Retry(errors.New("metastore: the topic is being undeleted"))
	// ErrMemberNotFound means that no member has the given node ID and nonce. Its outcome is
	// Refused.
	ErrMemberNotFound = raftlog.Refused(errors.New("metastore: no such member"))
	// ErrUnavailable means that this node has not caught up, has no leader, or its metadata has
	// failed; the message says which. It implies nothing about the requested topic or
	// assignment. Its outcome is Retry, on this node or another.
	ErrUnavailable = raftlog.Retry(errors.New("metastore: not available"))
	// ErrClosed means that the store was closed. It matches raftlog.ErrClosed. The outcome is
	// Retry on another node, or Unknown for a change in flight.
	ErrClosed error = closedError{}
	// ErrLogLost means that the directory holds applied metadata, but its raft log is missing.
	// The node cannot start, because it has forgotten its votes. Move its directory away and
	// start it as a new node. The outcome is Refused.
	ErrLogLost = raftlog.Refused(errors.New("metastore: the raft log of the applied metadata is missing: " +
		"move this node's directory away and start it as a new node"))
	// ErrStateLost means that the raft log starts after the state's applied index, so a newer
	// state was lost. The remedy is as for ErrLogLost. The outcome is Refused.
	ErrStateLost = raftlog.Refused(errors.New("metastore: the metadata that precedes the raft log is missing: " +
		"move this node's directory away and start it as a new node"))
	// ErrStateDiverged means that this node's metadata is corrupt: it differs from that of a
	// majority of the voters at the same index. See [StateDivergedError]. The store has stopped
	// without sending its state to other nodes, and cannot be reopened. The remedy is as for
	// ErrLogLost. The outcome is Refused.
	ErrStateDiverged = raftlog.Refused(errors.New("metastore: this node's metadata differs from that of a majority of the voters: " +
		"move this node's directory away and start it as a new node"))
)

// Errors of membership changes and moves. A request with the outcome Retry may succeed after
// the cluster's state changes.
var (
	// ErrNonceRefused permanently rejects a joining node because the member that it was to
	// replace has sent a heartbeat meanwhile. The name is probably mistyped. The outcome is
	// Refused.
	ErrNonceRefused = raftlog.Refused(errors.New("metastore: node permanently rejected: a live member has its name"))
	// ErrNameTaken means that the name belongs to a member other than the one being replaced.
	// Its outcome is Retry.
	ErrNameTaken = raftlog.Retry(errors.New("metastore: another node has the name"))
	// ErrStale means that the change was based on outdated state. Read the state again. The
	// outcome is Refused.
	ErrStale = raftlog.Refused(errors.New("metastore: the change is based on outdated metadata"))
	// ErrMemberDead means that the member is marked dead. Its outcome is Retry.
	ErrMemberDead = raftlog.Retry(errors.New("metastore: the member is dead"))
	// ErrMemberDraining means that the member is draining or leaving. Its outcome is Retry.
	ErrMemberDraining = raftlog.Retry(errors.New("metastore: the member is draining"))
	// ErrMemberLeaving means that the member's removal has begun. Its outcome is Refused.
	ErrMemberLeaving = raftlog.Refused(errors.New("metastore: the member's removal has begun and cannot be canceled"))
	// ErrNotDraining means that the member must drain before it can leave. Its outcome is
	// Retry.
	ErrNotDraining = raftlog.Retry(errors.New("metastore: the member is not draining"))
	// ErrNotLeaving means that the member must be marked as leaving before it can be removed.
	// Its outcome is Retry.
	ErrNotLeaving = raftlog.Retry(errors.New("metastore: the member is not leaving"))
	// ErrMemberInUse means that the member still holds replicas or is in the metadata group's
	// configuration. Its outcome is Retry.
	ErrMemberInUse = raftlog.Retry(errors.New("metastore: the member is in use"))
	// ErrMovePending means that the partition already has a move in progress. Its outcome is
	// Retry.
	ErrMovePending = raftlog.Retry(errors.New("metastore: a move of the partition is in progress"))
	// ErrTooManyMoves means that MaxMoves moves are in progress. Its outcome is Retry.
	ErrTooManyMoves = raftlog.Retry(fmt.Errorf("metastore: %d moves are already in progress", MaxMoves))
	// ErrReplicaExists means that the node already holds a replica of the partition. Its
	// outcome is Refused.
	ErrReplicaExists = raftlog.Refused(errors.New("metastore: the node holds a replica of the partition"))
	// ErrTooFewNodes means that too few members are available for the topic's replication
	// factor. Its outcome is Retry.
	ErrTooFewNodes = raftlog.Retry(errors.New("metastore: too few nodes"))
)

// RemovedError reports that a node was permanently removed from the cluster. It matches
// raftlog.ErrRefused.
type RemovedError struct {
	Node raftlog.NodeID
	Name string
}

func (e *RemovedError) Error() string {
	return fmt.Sprintf("metastore: %q (node %d) was removed from the cluster", e.Name, e.Node)
}

// Unwrap returns raftlog.ErrRefused.
func (e *RemovedError) Unwrap() error { return raftlog.ErrRefused }

// UnsupportedError reports that the called node runs a release that does not support the method
// or its request format. The call had no effect. The error matches raftlog.ErrRefused.
type UnsupportedError struct {
	Call  string // method of the call or stream
	Cause error  // the unsupported format, or nil
}

func (e *UnsupportedError) Error() string {
	if e.Cause == nil {
		return fmt.Sprintf("metastore: the called node's build does not support method %q", e.Call)
	}
	return fmt.Sprintf("metastore: the called node's build does not support this request format of method %q: %v", e.Call, e.Cause)
}

// Unwrap returns raftlog.ErrRefused.
func (e *UnsupportedError) Unwrap() error { return raftlog.ErrRefused }

// ClusterVersionError reports that a change requires a higher cluster version. The version is
// raised once every member runs a build that supports it. The error matches raftlog.ErrRetry.
type ClusterVersionError struct {
	Needs, Has uint64
	// Behind names the members that have not announced support for the version, if known to the
	// node that returned the error.
	Behind []string
}

func (e *ClusterVersionError) Error() string {
	behind := "not every member has announced support for it, which takes a few seconds after startup"
	switch n := len(e.Behind); {
	case n == 1:
		behind = e.Behind[0] + " has not announced support for it"
	case n > 1:
		behind = strings.Join(e.Behind, ", ") + " have not announced support for it"
	}
	return fmt.Sprintf("metastore: the cluster is at version %d, but the operation needs %d: %s", e.Has, e.Needs, behind)
}

// Unwrap returns raftlog.ErrRetry.
func (e *ClusterVersionError) Unwrap() error { return raftlog.ErrRetry }

// OlderReleaseError rejects a joining node whose build cannot apply the commands that the
// cluster uses. It matches raftlog.ErrRefused.
type OlderReleaseError struct {
	Newest CommandType // newest type that the node supports
	Needs  CommandType
}

func (e *OlderReleaseError) Error() string {
	return fmt.Sprintf("metastore: the node's build is too old: it supports command types up to %d, the cluster uses up to %d",
		e.Newest, e.Needs)
}

// Unwrap returns raftlog.ErrRefused.
func (e *OlderReleaseError) Unwrap() error { return raftlog.ErrRefused }

// StateDivergedError reports that a replica stopped because its state is corrupt. It matches
// ErrStateDiverged and raftlog.ErrRefused.
type StateDivergedError struct {
	Index       raftlog.Index       // index at which the states were compared
	Own, Agreed [32]byte            // local hash and majority hash
	Who         []raftlog.ReplicaID // replicas with the majority hash; empty after a restart
}

func (e *StateDivergedError) Error() string {
	return fmt.Sprintf("%v (at index %d: local hash %x, hash %x on %v)", ErrStateDiverged, e.Index, e.Own[:6], e.Agreed[:6], e.Who)
}

// Unwrap returns ErrStateDiverged.
func (e *StateDivergedError) Unwrap() error { return ErrStateDiverged }

// InvalidError reports an invalid argument or setting. It matches raftlog.ErrRefused.
type InvalidError struct {
	Field   string // Go name of the field, such as "TopicConfig.Replicas"
	Value   string
	Allowed string
}

func (e *InvalidError) Error() string {
	// Every package reports its invalid arguments with this type, so the text does not name this one.
	return fmt.Sprintf("stele: %s is %s: want %s", e.Field, e.Value, e.Allowed)
}

// Unwrap returns raftlog.ErrRefused.
func (e *InvalidError) Unwrap() error { return raftlog.ErrRefused }

func invalid(field string, value any, allowed string, args ...any) error {
	text := fmt.Sprint(value)
	if s, ok := value.(string); ok {
		text = fmt.Sprintf("%.80q", s)
	}
	return &InvalidError{field, text, fmt.Sprintf(allowed, args...)}
}

// ProducerFencedError reports that a newer producer has taken over the name, with a higher
// epoch than any that the caller held. It matches raftlog.ErrRefused.
type ProducerFencedError struct {
	Name  string
	Held  uint32 // the caller's epoch
	Epoch uint32 // the latest epoch granted
}

func (e *ProducerFencedError) Error() string {
	return fmt.Sprintf("metastore: the producer name %.80q was taken over: epoch %d was replaced by %d", e.Name, e.Held, e.Epoch)
}

// Unwrap returns raftlog.ErrRefused.
func (e *ProducerFencedError) Unwrap() error { return raftlog.ErrRefused }

// UnknownCommandError reports a log entry that this build cannot apply. It stops the local
// replica, which would diverge if it skipped the entry. A newer build can resume from that
// entry.
type UnknownCommandError struct {
	Type    uint16
	Version uint8
}

func (e *UnknownCommandError) Error() string {
	return fmt.Sprintf("metastore: command type %d version %d is not known to this build", e.Type, e.Version)
}

// NewerStateError reports that a database or snapshot was written by a newer build. The data is
// left unchanged.
type NewerStateError struct {
	What        string // the version or type that is too new
	Found, Know uint64
}

func (e *NewerStateError) Error() string {
	return fmt.Sprintf("metastore: the state's %s is %d, this build supports up to %d: start a newer build, or raise MaxVersion if it is set",
		e.What, e.Found, e.Know)
}

// Unwrap returns raftlog.ErrRefused.
func (e *NewerStateError) Unwrap() error { return raftlog.ErrRefused }

// StateError reports an inconsistency in the replicated state, caused by local corruption or a
// bug. It fails the local replica.
type StateError struct{ Cause error }

func (e *StateError) Error() string { return fmt.Sprintf("metastore: corrupt state: %v", e.Cause) }

func (e *StateError) Unwrap() error { return e.Cause }

func corrupt(format string, args ...any) error {
	return &StateError{fmt.Errorf(format, args...)}
}

// named appends a quoted name to err.
func named(err error, name string) error { return fmt.Errorf("%w: %q", err, name) }

type closedError struct{}

func (closedError) Error() string        { return "metastore: closed" }
func (closedError) Is(target error) bool { return target == raftlog.ErrClosed }
