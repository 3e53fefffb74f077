// Package txn writes to several partitions, and commits a consumer group's offsets,
// atomically. Applications reach it through stele.Node.NewTransactor and
// stele.Node.Transform.
//
// A [Tx] is buffered in memory and committed as one log entry in a coordinator
// partition, the one that also stores the group's offsets. The coordinator's leader then
// delivers the records to their partitions exactly once, and Commit waits for that with a
// second request (wait.go). Uncommitted records never reach a topic, so readers need no
// isolation setting. Different partitions show a transaction at different moments.
//
// Each commit in progress has a goroutine. A coordinator that has been used has two,
// which sleep while it is idle, and one per partition with undelivered records.
package txn

import (
	"errors"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/group"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// MaxSize bounds a transaction, in bytes. Each record counts its Size plus 40.
const MaxSize = 8 << 20

var (
	// ErrFenced is stele.ErrTransactorFenced.
	ErrFenced = errors.New("the transactor is fenced")
	// ErrDone refuses to use a transaction after Commit or Abort.
	ErrDone = raftlog.Refused(errors.New("the transaction has already been committed or aborted"))
	// ErrBacklogFull reports that too many committed records await delivery, or that the
	// coordinator's disk is full. Its outcome is Retry.
	ErrBacklogFull = outbox.ErrFull

	errNotCommitted = raftlog.Refused(errors.New("txn: Wait needs a successful Commit"))
)

// A Service is a node's part in transactions. Its methods are safe for concurrent use.
type Service struct {
	host   ext.Host
	env    ext.Env
	groups *group.Service
	router *outbox.Router
	leads  func(ext.Partition) bool

	deliveries         outbox.Counters
	committed, aborted atomic.Uint64
	undelivered        atomic.Uint64
	backlog            atomic.Int64
}

// NewService returns the Service of a manager, which ends when the manager is closed.
// Every node of the cluster must have exactly one.
func NewService(m *topic.Manager, groups *group.Service) *Service {
	host := m.Internals()
	s := &Service{host: host, env: host.Env(), groups: groups, router: outbox.NewRouter(m)}
	s.leads = func(p ext.Partition) bool {
		_, ok := host.Leads(p)
		return ok
	}
	host.Serve(ext.Transactions, s.newCoordinator)
	copystate.Serve(host)
	return s
}

// Stats holds a node's counters. The last four describe the coordinators that it leads.
type Stats struct {
	Committed    uint64 // transactions
	Aborted      uint64 // transactions, including refused ones
	Undelivered  uint64 // transactions whose commit returned before their delivery was confirmed
	Delivered    uint64 // records
	Discarded    uint64 // records whose topic was deleted
	Failures     uint64 // delivery attempts
	BacklogBytes int64  // awaiting delivery now
}

// Stats returns the node's counters.
func (s *Service) Stats() Stats {
	d := &s.deliveries
	return Stats{
		Committed:    s.committed.Load(),
		Aborted:      s.aborted.Load(),
		Undelivered:  s.undelivered.Load(),
		BacklogBytes: s.backlog.Load(),
		Delivered:    d.Delivered.Load(),
		Discarded:    d.Discarded.Load(),
		Failures:     d.Failures.Load(),
	}
}
