package kafka

import (
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

// Most clients commit only up to their last record, so their group stays before the redriven records at the end of
// a partition. Once those are removed, its offset is out of range, and its next start skips to the newest record.
// The listener that takes a client past such records therefore commits past them, for every group that is there.

// A client commits its last record only once it has handled it. So the groups are checked again, at intervals that grow
// from commitDelay, until the gap is gapMemory old.
const (
	commitDelay = 10 * time.Second
	gapMemory   = 24 * time.Hour
)

// A gap is a run of redriven records that a fetch has passed over.
type gap struct {
	from, end storage.Offset
	isLast    bool // the partition ended there
	seen      time.Time
}

// after returns the gap to remember if g is seen after old. A long run takes several fetches.
func (g gap) after(old gap) gap {
	switch {
	case g.from > old.end:
		return g
	case g.end < old.from: // another client is further behind
		return old
	}

	if g.end < old.end {
		g.end = old.end
		g.isLast = old.isLast
	}
	g.from = min(g.from, old.from)
	return g
}

// gaps holds the newest gap of each partition for a while. It is safe for concurrent use.
type gaps struct {
	wake chan struct{}

	mu          sync.Mutex
	byPartition map[ext.Partition]gap
}

func newGaps() *gaps {
	return &gaps{wake: make(chan struct{}, 1), byPartition: map[ext.Partition]gap{}}
}

func (s *gaps) add(p ext.Partition, g gap) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old, known := s.byPartition[p]
	if known {
		g = g.after(old)
	}
	s.byPartition[p] = g

	// A client that fetches the same gap again and again must not cause a pass each time.
	if !known || (g.isLast && (!old.isLast || g.end > old.end)) {
		notify.Wake(s.wake)
	}
}

// last returns the gaps at the ends of partitions. After any other, the client commits by itself.
func (s *gaps) last() map[ext.Partition]gap {
	s.mu.Lock()
	defer s.mu.Unlock()

	last := maps.Clone(s.byPartition)
	maps.DeleteFunc(last, func(_ ext.Partition, g gap) bool { return !g.isLast })
	return last
}

// forget removes the gaps that need no check after one at a time. It returns the time until the next check, or 0 if
// no gap remains.
func (s *gaps) forget(checked time.Time) (wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for p, g := range s.byPartition {
		age := checked.Sub(g.seen)
		if age >= gapMemory || (!g.isLast && age >= commitDelay) {
			delete(s.byPartition, p)
		} else if next := max(age/2, commitDelay); wait == 0 || next < wait {
			wait = next
		}
	}
	return wait
}

// closeGaps commits past each gap when it is seen, and again as the clients commit their last records.
func (s *server) closeGaps() {
	clock.Loop(s.lifetime, s.gaps.wake, func() clock.Wake {
		began := time.Now()
		if err := s.coordinator.commitPast(s.gaps.last()); err != nil {
			return clock.Wake{On: s.gaps.wake, After: commitDelay}
		}
		return clock.Wake{On: s.gaps.wake, After: s.gaps.forget(began)}
	})
}

// commitPast moves each group whose offset is in one of the gaps to the end of that gap.
func (k *coordinator) commitPast(last map[ext.Partition]gap) error {
	if len(last) == 0 {
		return nil
	}

	ctx, cancel := withTimeout(k.lifetime, requestTimeout)
	defer cancel()
	names, err := k.service.List(ctx)

	for _, name := range names {
		err = errors.Join(err, k.commitGroupPast(name, last))
	}
	return err
}

func (k *coordinator) commitGroupPast(name string, last map[ext.Partition]gap) error {
	ctx, cancel := withTimeout(k.lifetime, requestTimeout)
	defer cancel()

	g, err := k.stored(ctx, name)
	if err != nil || g == nil {
		return err
	}

	r := groupstate.Request{Op: groupstate.OpStore, Group: name, Topics: offsetsPast(g, last)}
	if holder := g.Holder(); holder != nil {
		r.ID = holder.ID
	} else if len(g.Members) > 0 { // native consumers commit past a gap by themselves
		return nil
	}

	if len(r.Topics) > 0 {
		_, err = k.call(ctx, r)
	}
	return err
}

// offsetsPast returns the slots of g that are in a gap, moved to its end.
func offsetsPast(g *groupstate.Group, last map[ext.Partition]gap) []groupstate.Topic {
	var offsets offsetSet
	for _, t := range g.Topics {
		for _, slot := range t.Slots {
			passed := last[ext.Partition{Incarnation: t.Incarnation, Index: slot.Index}]
			if at := slot.Position; at.Offset >= passed.from && at.Offset < passed.end {
				at.Offset = passed.end
				offsets.put(t.Incarnation, groupstate.Slot{Index: slot.Index, Position: at, Metadata: slot.Metadata})
			}
		}
	}
	return offsets.topics
}
