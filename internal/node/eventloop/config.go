package eventloop

import (
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/record"
)

// Config connects a Loop to its node.
type Config struct {
	On       Callbacks
	Problems *problem.List
	Logger   *zap.Logger

	// Readiness also returns channels that are closed when it may have changed. Any may be nil.
	Readiness func() (Readiness, [3]<-chan struct{})
	Failure   func() error               // returns the node's permanent failure, or nil
	Cluster   func() *Cluster            // returns nil until the node's components are open
	Unlisted  func(metastore.Topic) bool // reports whether a topic is hidden from the host
}

// Cluster is what a Loop reads of a node's components.
type Cluster struct {
	Meta    *metastore.Store
	Topics  *topic.Manager
	Members func() []Member
	Hosting func() bool // reports whether the node runs replicas: it is no client, and has not failed
}

// Callbacks receive the events that a Loop derives from the node's state. Any may be nil. For the
// other events, see [Queued].
type Callbacks struct {
	ReadinessChanged func(Change[Readiness])
	LeaderChanged    func(LeaderChange)
	ReplicaFailed    func(ReplicaFailure)
	MemberChanged    func(Change[Member])
	NodeFailed       func(error)
	TopicCreated     func(metastore.Topic)
	TopicDeleted     func(metastore.Topic)
	TopicRetired     func(metastore.Topic)
	TopicUndeleted   func(metastore.Topic)
}

// Change holds the last reported state and the current one.
type Change[T any] struct{ From, To T }

// Readiness is a node's readiness. Only a new Code is reported, and not if the node is Closed.
type Readiness struct {
	Code   string
	Reason string
	Closed bool
}

// Member converts to stele.Member.
type Member struct {
	metastore.Member
	Seat membership.Seat
}

// LeaderChange converts to stele.LeaderChange.
type LeaderChange struct {
	record.TopicPartition
	Term   storage.Term
	Leader raftlog.NodeID
}

// ReplicaFailure converts to stele.ReplicaFailure.
type ReplicaFailure struct {
	record.TopicPartition
	Err error
}
