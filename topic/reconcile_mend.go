package topic

import (
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/repair"
	"github.com/stelelog/stele/topic/internal/wire"
)

// mending is a replica that cannot be open since what it has to read of its own log is
// damaged: the segment that is written last is not whole, or the newest side file, or an
// entry behind it, which the producers' state is made of. A goroutine of its own gets it from
// the other replicas. If they have let it go meanwhile, the log is as good as lost: see
// restoring.
type mending struct {
	done chan struct{} // closed when nobody mends any more
	got  int64         // bytes; then the reconciler's
	err  error         // why it is not repaired; likewise

	pause time.Duration
	again time.Time // not before, if nothing came
}

// lastMend is the longest pause between two tries that were of no help: each reads a
// segment.
const lastMend = 10 * time.Minute

// mend begins to repair the log of a replica that is closed, if it was refused or
// failed for damage.
func (rc *reconciler) mend(topic string, place metastore.Partition, at address, replica storage.ReplicaID, refused error) {
	var damage *storage.DamageError
	if !errors.As(refused, &damage) {
		return
	}
	last := rc.mends[at]
	if last == nil {
		rc.m.repairer.Damages.Add(1)
	}
	if errors.Is(refused, storage.ErrLogLost) || last != nil && errors.Is(last.err, wire.ErrLetGo) {
		delete(rc.mends, at)
		rc.restore(topic, place, at, replica, refused)
		return
	}
	d := &mending{done: make(chan struct{})}
	if last != nil {
		if rc.m.cfg.Clock.Now().Before(last.again) {
			return
		}
		d.pause = last.pause
	}
	d.pause = backoff.Next(d.pause, firstRetry, lastMend)
	d.again = rc.m.cfg.Clock.Now().Add(d.pause)
	rc.mends[at] = d
	p := repair.Target{Address: at, Group: place.Group, Replica: replica, Others: rc.m.env.Others(place, 0)}
	log := rc.m.cfg.Logger.With(zap.String("topic", topic), zap.Uint32("partition", at.Partition), zap.Stringer("replica", replica))
	log.Warn("a replica's log is damaged where it has to be read: getting it from another replica", zap.Error(damage))
	rc.m.running.Go(func() {
		defer rc.m.broke.Broadcast()
		defer close(d.done)
		d.err = rc.m.cfg.Host.RepairLog(p.Group, p.Replica, func(l *storage.Log) (err error) {
			d.got, err = rc.m.repairer.MendLog(p, l)
			return err
		})
		if d.err != nil && rc.m.life.Err() == nil {
			log.Error("a replica's log could not be repaired", zap.Error(d.err), zap.Int64("bytes", d.got))
		} else if d.err == nil {
			log.Info("a replica's log was repaired; it is opened again", zap.Int64("bytes", d.got))
		}
	})
}

// mended reports whether a replica is not being repaired. One that was is due at once.
func (rc *reconciler) mended(at address) bool {
	if rc.restores[at] != nil {
		return false
	}
	d := rc.mends[at]
	if d == nil {
		return true
	}
	select {
	case <-d.done:
		if d.got > 0 {
			delete(rc.mends, at)
			delete(rc.retries, at)
		}
		return true
	default:
		return false
	}
}
