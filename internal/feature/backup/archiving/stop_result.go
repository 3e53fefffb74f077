package archiving

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

var (
	errInterrupted = errors.New("archive: the stop has left no time for a last point")
	errNoArchiver  = errors.New("archive: the Archiver was closed before the node's last writes; leave it open, since it ends with the node")
	errBacklog     = errors.New("archive: the node has accepted records that it has not delivered")
)

// A stopResult says how LastPoint has ended.
type stopResult struct {
	err    error // why the archive may lack writes; nil after a final point
	last   bool  // no majority stays, so no later point will have them
	failed bool  // the first point has failed although a majority was running

	// othersStay says that members which do not close were asked to freeze. They may have refused, or thawed early.
	othersStay bool
}

// CheckStop returns an error if the node's stop leaves no majority, and the archive may lack acknowledged writes.
// Its outcome is Unknown. Call it after LastPoint, once the node can acknowledge no write. backlog says that the
// node has accepted records that are in no partition.
func (m *Member) CheckStop(backlog bool) error {
	var cause error
	switch r := m.stopped.Load(); {
	case r == nil || !r.last:
		return nil
	case r.failed, r.err != nil && m.hasUnarchived(): // the last member to stop gets no final point, and may need none
		cause = r.err
	case r.othersStay && m.hasUnarchived():
		cause = errMinority
	case backlog:
		cause = errBacklog
	default:
		return nil
	}

	// The cause is only quoted, because its own outcome and context errors would say that the node has not closed.
	return raftlog.Unknown(fmt.Errorf("the node has closed, but the archive may lack its last writes: keep the disks, and to complete "+
		"the archive, start the nodes and run `stele archive sync` or call archive.Sync: %v", cause))
}

// hasUnarchived reports whether a local replica has records that the last point lacks, as far as the writer has
// told this node.
func (m *Member) hasUnarchived() bool {
	var archived Offsets
	if known := m.archived.Load(); known != nil {
		archived = *known
	}

	for p, end := range m.Ends() {
		if end <= archived[p] {
			continue
		}

		t, err := m.Env.Meta.TopicByIncarnation(p.Incarnation)
		if err != nil {
			return true
		}

		// Holders renew their leases up to the last moment, and a restore needs none of those renewals.
		isData := !t.IsSystem() && reserved.Kind(t.Name, t.Config) != reserved.LeaseKind
		if t.State == metastore.TopicActive && isData && !m.excludes(t.Name) {
			return true
		}
	}
	return false
}
