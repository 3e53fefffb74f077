// Package repair finds corruption in local logs and repairs it from other replicas.
package repair

import (
	"errors"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/upkeep/logcopy"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Repairer repairs local logs and serves the repairs of other nodes. It is safe for
// concurrent use.
type Repairer struct {
	Env      *local.Env
	Transfer *logcopy.Service
	// RebuildSnapshot recomputes the newest state snapshot of a log from its entries.
	RebuildSnapshot func(*storage.Log, storage.LogPosition, storage.Incarnation) ([]byte, error)
	// OnDamage is called when corruption is found, and with a nil reason after its repair.
	OnDamage func(r *local.Replica, entry storage.Index, reason error)

	Verified, Repaired, Damages atomic.Uint64

	suspected   suspects
	metadataLog metadataLog
	earlier     earlierRound
}

// RepairLog verifies and repairs the parts of a log that opening it reads.
func (rp *Repairer) RepairLog(p Target, log *storage.Log) (got int64, err error) {
	if got, err = rp.repairSnapshot(rp.Env.Life, p, log); err != nil {
		return got, err
	}

	v := log.Verify(log.Position().AuxIndex)
	last := storage.Index(0)
	for rp.Env.Life.Err() == nil {
		n, err := v.Step(scrubStep)
		rp.Verified.Add(uint64(n))
		switch {
		case errors.As(err, new(*storage.DamageError)):
			if v.Next() == last {
				return got, err // the repair did not take effect
			}
			last = v.Next()
			n, err = rp.repair(rp.Env.Life, p, log, v)
			got += n
			if err != nil {
				return got, err
			}
		case err != nil || n == 0:
			return got, err
		}
	}
	return got, raftlog.ErrClosed
}
