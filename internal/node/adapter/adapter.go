// Package adapter declares what a node offers to the other packages of this module,
// beyond its public API.
package adapter

import (
	"context"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/group"
	"github.com/stelelog/stele/internal/feature/ingress"
	"github.com/stelelog/stele/internal/feature/store/statehost"
	"github.com/stelelog/stele/internal/feature/txn"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/node/credwatch"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Node is the result of stele.Node.Internals.
type Node struct {
	// Parts are the node's components. Those that have not started are nil.
	Parts
	// Await returns the components once the node serves at the given cluster version.
	// It waits like the node's methods; call names the caller in errors.
	Await func(ctx context.Context, call string, version uint64) (Parts, error)
	// Bind returns a context that also ends when the node closes, is removed or fails. Call it after Await has
	// succeeded, and defer end, which then replaces the call's error with stele.ErrClosed.
	Bind func(context.Context) (_ context.Context, end func(*error))
	// Closed is closed when the node begins to close.
	Closed <-chan struct{}
	// Stopped is closed when it has finished.
	Stopped <-chan struct{}
	// Status returns the node's current view for the status page.
	Status func() status.Source
	// ReadyProbe returns what stele.Node.ReadyHandler responds.
	ReadyProbe func() (ok bool, code, reason string)
	// Drained reports whether ReadyProbe fails because the node is leaving the cluster. It is cheap to call.
	Drained func() bool
	// Survey asks all members for their reports, and lists the problems.
	Survey func(context.Context) status.Survey
	// Problems takes those of the node's components.
	Problems *problem.List
	// RequireMember returns a *stele.MemberOnlyError for call if the node is a client.
	RequireMember func(call string) error
	// AnnounceStop starts the evacuation of a disposable node, which serves and stays a member until
	// stele.Node.WaitToStop. Only a restart takes it back.
	AnnounceStop func()
	// SkipTurn makes members that wait to stop count this one as down. Only a restart takes it back.
	SkipTurn func()
	// EndWork returns the node's jobs, and waits briefly for busy members that need it. The node must then be closed.
	EndWork func(context.Context)
	// HasStopped reports whether a member has announced its stop, and has not responded since.
	HasStopped func(storage.NodeID) bool
	// HoldClients makes clients wait to read or write on this node, until reason is nil.
	HoldClients func(reason error) (previous error)
	// Logger is the node's logger.
	Logger *zap.Logger
	// Gate asks Config.Authorize.
	Gate *permit.Gate
	// Credentials reloads credentials, and reports their problems.
	Credentials *credwatch.Watch
}

// Parts holds the components of a node.
type Parts struct {
	Cluster storage.ClusterID
	Joiner  *membership.Joiner
	Meta    *metastore.Store
	Topics  *topic.Manager
	Groups  *group.Service
	Ingress *ingress.Service
	States  *statehost.Service

	Transactions *txn.Service
}
