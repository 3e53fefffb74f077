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

// DiskStatus is what a node knows of its disk.
type DiskStatus struct {
	Free    int64 // bytes that the file system would give; 0 before it was asked
	Ballast int64 // bytes that the node holds in its reserve and can give back
	Reserve int64 // Config.DiskReserve in bytes; 0: none
	// Full: Free and Ballast together are below Reserve. Producers and new
	// topics are refused here with *DiskFullError; reads and elections go on,
	// and so does replication until 3/8 of the reserve is left. It ends by
	// itself, an eighth above Reserve.
	Full bool
	// Stalled: for how long the journal's write and sync under way has not
	// returned, or writes have waited for file descriptors or space;
	// 0 if no longer than Config.DiskStallTimeout. The node leads
	// nothing meanwhile, and is not ready. It ends by itself.
	Stalled time.Duration
	// Err is why Free is not known any more; the last that was known stands.
	Err error
}

// left is what the node can still write.
func (d DiskStatus) left() int64 { return d.Free + d.Ballast }

// DiskFullError refuses records and topics, because less than a reserve of the
// disk of the leader is left. It is Retry.
type DiskFullError = raftlog.DiskFullError

// ErrDiskStalled: the disk of the leader does not answer. It is Retry, or
// Unknown for records that were in its log before.
var ErrDiskStalled = raftlog.ErrDiskStalled

const (
	// diskPoll is the time between two looks at the disk, diskPollSoon that
	// while there is little left, or ballast to be made.
	diskPoll     = time.Second
	diskPollSoon = 100 * time.Millisecond
)

// diskWatch looks at a node's disk. Its goroutine is watchDisk.
type diskWatch struct {
	full  chan struct{} // capacity 1: a write found no room
	space atomic.Pointer[storage.Space]
	err   atomic.Pointer[error]
}

func newDiskWatch() *diskWatch { return &diskWatch{full: make(chan struct{}, 1)} }

// noRoom is called when a write found no room in the file system.
func (d *diskWatch) noRoom() {
	notify.Wake(d.full)
}

// status is what the last look saw, and what the host sees now.
func (n *Node) diskStatus() (s DiskStatus) {
	if sp := n.disk.space.Load(); sp != nil {
		s = DiskStatus{Free: sp.Free, Ballast: sp.Ballast, Reserve: sp.Reserve, Full: sp.Low}
	}
	if err := n.disk.err.Load(); err != nil {
		s.Err = *err
	}
	if p := n.parts.Load(); p != nil {
		s.Stalled = p.host.Stalled()
	}
	return s
}

// watchDisk is a goroutine: it keeps the ballast, and tells the host when the
// disk is full and when there is room again.
func (n *Node) watchDisk(ctx context.Context) {
	wasFull := false // as the host was told
	for ctx.Err() == nil {
		space, err := n.store.Space()
		n.noteSpace(space, err)
		s := n.diskStatus()
		if p := n.parts.Load(); p != nil && (s.Full || wasFull) {
			wasFull = s.Full
			p.host.SetDiskFull(fullError(s))
		}
		every := diskPoll
		if s.Full || s.left() < 4*s.Reserve || s.Ballast < s.Reserve/2-s.Reserve/8 {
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
	return strings.Join(append(problems, n.net.BrokenLinks()...), "; ")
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

// noteSpace keeps what a look at the disk saw, and logs what is new.
func (n *Node) noteSpace(space storage.Space, err error) {
	before, knew := n.disk.space.Load(), n.disk.err.Load()
	if err != nil {
		n.disk.err.Store(&err)
		if knew == nil && n.life.Err() == nil {
			n.log.Warn("cannot tell how full the disk is", zap.Error(err))
		}
		return
	}
	n.disk.err.Store(nil)
	n.disk.space.Store(&space)
	fields := []zap.Field{zap.Int64("free", space.Free), zap.Int64("ballast", space.Ballast), zap.Int64("reserve", space.Reserve)}
	switch wasLow := before != nil && before.Low; {
	case space.Low && !wasLow:
		n.log.Warn("the disk is full: producers are refused until there is room", fields...)
	case wasLow && !space.Low:
		n.log.Info("the disk has room again", fields...)
	default:
		return
	}
	n.noteChange()
}
