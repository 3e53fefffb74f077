package rsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// The topic of a busy store holds two snapshots, the commands since the older one, and the rest of the segments in which
// those begin. Only further commands would replace all that. So when a store is at rest, or full disks refuse its writes, the leader of
// the commands compacts the topic if it is much larger than the store:
//
//	1  It trims both partitions to the last snapshot. That needs no disk space.
//	2  It starts new segments, takes a snapshot and trims to that one, if the snapshot fits. On a full disk it may use the
//	   reserve. A node does this for one store at a time, because all of them would count on the same free space.
//
// No older snapshot is then left to fall back on, so the leader reads a snapshot back before it trims to it. The host's
// machines are never compacted, because their other builds may need the older snapshot.

const (
	// fullCheck is the interval at which the topic is checked while a disk is full, and restCheck the one at other times.
	fullCheck = 5 * time.Second
	restCheck = time.Minute
	// restBytes is the most by which the log of a store at rest grows in restCheck.
	restBytes = 1 << 20
	// A compaction frees at least restGain bytes, or fullGain on a full disk.
	restGain = 24 << 20
	fullGain = 2 << 20
	// restShare is the number of free bytes that a compaction at rest needs for each byte that it writes. The other
	// nodes may compact at the same time, or have less room.
	restShare = 4
	// removalDelay is the time after a trim within which retention removes the segments.
	removalDelay = 12 * time.Second
)

// worthwhileSnapshot returns the size below which a snapshot is worth writing in place of a topic. Both are bytes on disk.
func worthwhileSnapshot(topicBytes int64, full bool) int64 {
	if full {
		return topicBytes - max(topicBytes/8, fullGain)
	}
	return topicBytes - max(topicBytes/3, restGain)
}

// A prospect is what the leader knows about a compaction without measuring the snapshot, which reads the whole store.
type prospect struct {
	limit    int64 // the largest snapshot that is worthwhile and fits, in bytes
	estimate int64 // of the snapshot, in bytes
	commands int64 // the offset of the next command if a disk is full, and otherwise 0
}

// improvesOn reports whether a snapshot is worth measuring, after the one for another prospect was too large.
func (p prospect) improvesOn(old prospect) bool {
	moreRoom := p.limit > old.limit+old.limit/8
	if p.commands != 0 {
		// Any command may be a deletion, which the estimate shows only later.
		return p.limit > 0 && (moreRoom || p.commands != old.commands)
	}
	return p.estimate < p.limit && (moreRoom || p.estimate < old.estimate/4*3)
}

// A compaction is what the leader remembers between the steps.
type compaction struct {
	measured  prospect // the last one for which it has measured a snapshot
	untrimmed bool     // the last trim has failed, perhaps only in the partition of the snapshots
}

// compactLog compacts the topic whenever that is due, until ctx ends.
func (r *Replica[R]) compactLog(ctx context.Context) {
	var c compaction
	var pause time.Duration
	before := r.progress()
	checked := time.Now()

	for clock.Sleep(ctx, fullCheck+pause, nil) == nil {
		if !r.log.Leads() {
			continue
		}

		atRest := false
		if time.Since(checked) >= restCheck {
			now := r.progress()
			atRest = now.last == before.last && now.bytes-before.bytes <= restBytes
			before = now
			checked = time.Now()
		}
		full := r.log.lacksMajorityWithRoom()
		if !full && !atRest {
			continue
		}

		// A backup may hold the log for hours, which is no fault.
		switch err := r.compactIfDue(ctx, full, &c); {
		case err == nil:
			pause = 0
		case errors.Is(err, topic.ErrRecordsHeld):
			pause = backoff.Next(pause, time.Second, restCheck/2)
		case ctx.Err() == nil:
			r.logger.Warn("cannot compact the topic of a store; trying again later", zap.Error(err))
			pause = backoff.Next(pause, time.Second, time.Minute)
		}
	}
}

// compactIfDue takes the next step of a compaction, if any.
func (r *Replica[R]) compactIfDue(ctx context.Context, full bool, c *compaction) error {
	l := r.log
	measured := &c.measured
	p := r.progress()
	size, compressed := l.diskBytes(ctx)

	next := prospect{limit: worthwhileSnapshot(size, full), estimate: p.last.size}
	if machine, ok := r.machine.(DiskUser); ok {
		next.estimate = min(next.estimate, machine.DiskBytes())
	}
	if full {
		next.commands = int64(p.next)
	}

	// A topic that has shrunk, or a store that has grown, is the new base for the next improvement.
	measured.limit = min(measured.limit, max(next.limit, 0))
	measured.estimate = max(measured.estimate, next.estimate)
	if next.limit <= 0 || (!full && next.estimate >= next.limit) {
		return nil
	}

	// If a backup holds the log, this fails, and a further snapshot would only add to the topic.
	trim := func() error {
		err := r.trimToLast(ctx)
		c.untrimmed = err != nil
		return err
	}
	if c.untrimmed || !l.startsAt(p.last) {
		return trim()
	}

	select {
	case r.compacting <- struct{}{}:
		defer func() { <-r.compacting }()
	case <-ctx.Done():
		return ctx.Err()
	}

	room, err := l.host.Room()
	if err != nil {
		return err
	}
	if full {
		next.limit = min(next.limit, max(room.Free, room.Removals))
	} else {
		next.limit = min(next.limit, room.Free/restShare)
	}
	measured.limit = min(measured.limit, next.limit)
	if !next.improvesOn(*measured) {
		return nil
	}

	bytes, err := r.measureSnapshot(ctx, next.limit, compressed)
	if errors.Is(err, errOverLimit) {
		*measured = next
		return nil
	}
	if err != nil {
		return err
	}

	// A snapshot that cannot be finished in the reserve must not begin to use it.
	writing := ctx
	if full && bytes <= room.Removals {
		writing, _ = l.AsRemoval(ctx)
	}
	if err := r.snapshotInNewSegments(writing); err != nil {
		return err
	}

	// The measurement is an estimate, so what was written decides when another snapshot is worthwhile.
	grown, _ := l.diskBytes(ctx)
	next.limit = max(grown-size, bytes)
	if full {
		next.commands = int64(r.progress().next)
	}
	*measured = next

	return trim()
}

// diskBytes returns the size of the topic on one replica of each partition. If this node has no replica of the
// snapshots, it counts full chunks before compression, and compressed is false.
func (l *Log) diskBytes(ctx context.Context) (size int64, compressed bool) {
	size, _ = l.host.LogBytes(l.Commands())
	if chunks, ok := l.host.LogBytes(l.partition(snapshots)); ok {
		return size + chunks, true
	}

	ctx, cancel := clock.CancelAfter(ctx, l.env.CallTimeout)
	defer cancel()

	// Unlike bounds, this does not wake the partition.
	if t, err := l.env.Meta.TopicByIncarnation(l.topic.Incarnation); err == nil {
		for _, replica := range t.Partitions[snapshots].Replicas {
			if remote, err := l.host.Fetch(ctx, replica.Node, l.partition(snapshots), 0, 0, nil); err == nil {
				return size + int64(remote.End-remote.Start)*fullChunkBytes, false
			}
		}
	}
	return size, false
}

// startsAt reports whether the local replica of the commands has been trimmed to a snapshot.
func (l *Log) startsAt(snapshot extent) bool {
	local, err := l.host.Fetch(l.env.Life, l.env.Node, l.Commands(), 0, 0, nil)
	return err == nil && local.Start >= snapshot.next
}

// snapshotInNewSegments commits a snapshot that shares no segment with what it replaces.
func (r *Replica[R]) snapshotInNewSegments(ctx context.Context) error {
	select {
	case r.snapshotting <- struct{}{}:
		defer func() { <-r.snapshotting }()
	case <-ctx.Done():
		return ctx.Err()
	}

	var roundTrip time.Duration
	for _, partition := range []uint32{commands, snapshots} {
		began := time.Now()
		if _, err := r.log.host.Loader.Roll(ctx, r.log.partition(partition), false); err != nil {
			return err
		}
		roundTrip = time.Since(began)
	}

	// The snapshot must cover every command in the old segments.
	if _, err := r.currentProgress(ctx); err != nil {
		return err
	}

	err := r.commitSnapshot(ctx, roundTrip)
	if err != nil {
		r.snapshotFailures.Add(1)
	}
	return err
}

// trimToLast verifies the last snapshot, removes all that precedes it, and waits until the topic's size shows that.
func (r *Replica[R]) trimToLast(ctx context.Context) error {
	last := r.progress().last
	s, err := r.log.newReader().newSearch(ctx)
	if err != nil {
		return err
	}

	s.start[commands] = max(s.start[commands], last.next) // which rules out the older snapshots
	m, err := s.scan(ctx, s.start[commands], s.end[commands])
	if err != nil {
		return err
	}
	if m == nil || m.extent() != last {
		return fmt.Errorf("state: the topic does not have the snapshot at offset %d", last.next)
	}
	if _, err := io.Copy(io.Discard, s.readSnapshot(ctx, *m)); err != nil {
		return err
	}

	if err := r.log.trim(ctx, last); err != nil {
		return err
	}
	return clock.Sleep(ctx, removalDelay, nil)
}

// checkRoom returns an error if a snapshot would not fit on this node's disk. Its chunks would fill the disk, and could
// be trimmed only after another snapshot.
func (r *Replica[R]) checkRoom(ctx context.Context) error {
	if _, local := r.log.host.LogBytes(r.log.partition(snapshots)); !local || r.hostFormat {
		return nil
	}

	// A command adds at most twice its size: a key-value store keeps a value in its history too.
	room, err := r.log.host.Room()
	if p := r.progress(); err != nil || p.last.size+2*p.bytes <= room.Free {
		return nil // a disk that cannot be measured is no reason to let the log grow
	}

	_, err = r.measureSnapshot(ctx, room.Free, true)
	if errors.Is(err, errOverLimit) {
		return raftlog.Retry(fmt.Errorf("state: it does not fit in the %d MiB that the disk has free beside its reserve: "+
			"add disk space, or delete from the store", room.Free>>20))
	}
	return err
}
