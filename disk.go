package stele

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// DiskStatus describes a node's disk.
type DiskStatus struct {
	Free    int64 // available bytes in the file system; 0 before the first check
	Ballast int64 // bytes of the reserve that are preallocated and can be released
	Reserve int64 // Config.DiskReserve, or 0 if disabled
	// Full reports that Free plus Ballast is below Reserve. The node then rejects writes and
	// new topics with a *DiskFullError. Reads and elections continue, and so does replication
	// until 3/8 of the reserve is left, or 3/4 of a default ballast that is still growing. Full
	// clears automatically at 9/8 of Reserve.
	Full bool
	// Stalled is how long a file operation has been blocked, in the disk or by a lack of file
	// descriptors or space. It is 0 up to Config.DiskStallTimeout, and outside the journal for at least
	// 8 s. A stalled node gives up its leaderships and is not ready. It recovers automatically.
	Stalled time.Duration
	// Err is the error of the last check of the free space. If it is not nil, Free is stale.
	Err error
}

// left returns the bytes that the node can still write.
func (d DiskStatus) left() int64 { return d.Free + d.Ballast }

// DiskFullError rejects records and new topics because the leader's disk has only Left bytes
// available, less than its Reserve. The outcome is Retry.
//
// A write returns it after Config.CallTimeout or at its deadline, if leadership could not move. The
// outcome is Unknown instead if an attempt had no response by then.
type DiskFullError = raftlog.DiskFullError

// ErrDiskStalled reports that the leader's disk is not responding. The outcome is Retry, or
// Unknown for records that were already in its log.
var ErrDiskStalled = raftlog.ErrDiskStalled

const (
	// diskPoll is the interval of free space checks. diskPollSoon replaces it while space is
	// low or the reserve is not fully preallocated.
	diskPoll     = time.Second
	diskPollSoon = 100 * time.Millisecond
)

// diskWatch holds the state of watchDisk.
type diskWatch struct {
	full  chan struct{} // signaled by onFull; capacity 1
	space atomic.Pointer[storage.Space]
	err   atomic.Pointer[error]
}

func newDiskWatch() *diskWatch { return &diskWatch{full: make(chan struct{}, 1)} }

// onFull is called when a write runs out of space or the ballast must grow.
func (d *diskWatch) onFull() {
	notify.Wake(d.full)
}

// diskStatus combines the last space check with the current stall time.
func (n *Node) diskStatus() (s DiskStatus) {
	if sp := n.disk.space.Load(); sp != nil {
		s = DiskStatus{Free: sp.Free, Ballast: sp.Ballast, Reserve: sp.Reserve, Full: sp.Low}
	}
	if err := n.disk.err.Load(); err != nil {
		s.Err = *err
	}
	if p := n.parts.Load(); p != nil && p.host != nil {
		s.Stalled = p.host.Stalled()
	}
	return s
}

// watchDisk maintains the reserve and reports to the raft host whether the disk is full, until
// ctx ends.
func (n *Node) watchDisk(ctx context.Context) {
	wasFull := false // as last reported
	for ctx.Err() == nil {
		space, err := n.store.Space()
		n.recordSpace(space, err)

		s := n.diskStatus()
		if p := n.parts.Load(); p != nil && (s.Full || wasFull) {
			wasFull = s.Full
			p.host.SetDiskFull(fullError(s))
		}

		every := diskPoll
		backed := n.store.BackedReserve(s.Reserve)
		lowSpace := s.Full || s.left() < 4*s.Reserve
		lowBallast := s.Ballast < backed/2-backed/8
		if lowSpace || lowBallast {
			every = diskPollSoon
		}
		_ = clock.Sleep(ctx, clock.System(), every, n.disk.full) // the loop checks ctx
	}
}

// degraded describes what is wrong with the storage of a node that can still
// serve, or returns "".
func (n *Node) degraded(p *parts) string {
	var problems []string
	if full := fullError(n.diskStatus()); full != nil {
		problems = append(problems, full.Error())
	}
	if err := n.store.Shortage(); err != nil {
		problems = append(problems, shortageReason(err))
	}

	if p.topics.HasFailedReplicas() {
		failed := slices.DeleteFunc(p.topics.Status(), func(s PartitionStatus) bool { return s.Err == nil })
		if len(failed) > 0 {
			problems = append(problems, fmt.Sprintf("retrying %d failed replica(s); %s/%d: %v",
				len(failed), failed[0].Topic, failed[0].Partition, failed[0].Err))
		}
	}

	if why := p.topics.Internals().Clocks(); why != "" {
		problems = append(problems, why)
	}
	return strings.Join(append(problems, n.net.BrokenLinks()...), "; ")
}

// stallReason describes a disk stall that has lasted for late.
func (n *Node) stallReason(late time.Duration) string {
	if err := n.store.Shortage(); err != nil {
		return shortageReason(err)
	}

	what := "a journal write" // which may consist of many operations that are only slow
	if op := n.store.Internals().Slowest(); op.Age > late/2 {
		what = op.Name + " " + op.Path
	}
	return fmt.Sprintf("%s has been blocked for %v: repair the disk, or replace the node", what, late)
}

func shortageReason(err error) string {
	return "waiting for file descriptors or disk space: " + err.Error()
}

func fullError(s DiskStatus) *DiskFullError {
	if !s.Full {
		return nil
	}
	return &DiskFullError{Left: s.left(), Reserve: s.Reserve}
}

// recordSpace stores the result of a space check and logs changes.
func (n *Node) recordSpace(space storage.Space, err error) {
	before := n.disk.space.Load()
	lastErr := n.disk.err.Load()
	if err != nil {
		n.disk.err.Store(&err)
		if lastErr == nil && n.ctx.Err() == nil {
			n.log.Warn("cannot read free disk space", zap.Error(err))
		}
		return
	}

	n.disk.err.Store(nil)
	n.disk.space.Store(&space)

	fields := []zap.Field{zap.Int64("free", space.Free), zap.Int64("ballast", space.Ballast), zap.Int64("reserve", space.Reserve)}
	switch wasLow := before != nil && before.Low; {
	case space.Low && !wasLow:
		n.log.Warn("the disk is full; rejecting writes until space is freed", fields...)
	case wasLow && !space.Low:
		n.log.Info("the disk is no longer full", fields...)
	default:
		return
	}
	n.signalChange()
}
