package schedulestate

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/storage"
)

// When a destination is deleted and restored, the leader proposes inherit commands. They move its due
// records to the outbox of its successor, the restored topic, as many at a time as a fire command would.
// Each gets a new partition and mark, because the successor may have fewer partitions, and may have
// received later marks. The last command makes the old destination an alias of the successor, so that
// its timers need not be rewritten. An operator can propose the same commands for any other topic.

const (
	// holdTime is how long due records wait for a missing topic to be restored.
	holdTime = time.Hour
	// surveyEvery is the least time between two surveys of the destinations, while the metadata stay the same.
	surveyEvery = time.Second
)

var errHeld = errors.New("the topic is missing; unless a restore of it begins or they are redirected, they are discarded an hour after its deletion")

// A redirect names the successor of a missing destination.
type redirect struct {
	from storage.Incarnation
	to   Topic
}

func (q redirect) append(b []byte) []byte { return q.to.append(append(b, q.from[:]...)) }

func readRedirect(d *codec.Decoder) (q redirect) {
	d.Fill(q.from[:])
	q.to = readTopic(d)
	if q.from == q.to.Incarnation {
		d.Failf("a topic that is its own heir")
	}
	return q
}

func (s *step) inherit(q redirect) {
	old := s.numberOf(q.from)
	if old == 0 {
		return
	}

	successor := s.address(q.to)
	out := s.newFiring()
	moved := 0
	size := 0
	full := func() bool { return moved == fireRecords || size >= fireBytes }
	for _, sid := range s.streamsOf(old) {
		var last copystate.Mark
		s.outbox(sid, s.stream(sid), func(m copystate.Mark, record []byte) bool {
			out.add(successor, sid.outboxKey(m), record)
			last = m
			moved++
			size += len(record)
			return !full()
		})
		s.drop(sid, last)
		if full() {
			break
		}
	}
	out.finish()

	if row := s.row(old); !full() && row.records > 0 {
		row.successor = successor
		s.row(successor).records++
		s.writes.Delete(currentKey(q.from))
	}
}

// streamsOf returns the streams of a destination that have records.
func (t *tables) streamsOf(n uint64) (all []streamID) {
	prefix := binary.BigEndian.AppendUint64([]byte{tableStreams}, n)
	t.Scan(prefix, pebblestore.PrefixEnd(prefix), func(key, _ []byte) bool {
		all = append(all, streamOf(key))
		return true
	})
	return all
}

// topics returns the topics that have records in the scheduler.
func (t *tables) topics() (all []storage.Incarnation) {
	t.Scan([]byte{tableCurrent}, []byte{tableCurrent + 1}, func(key, _ []byte) bool {
		all = append(all, storage.Incarnation(key[1:]))
		return true
	})
	return all
}

// A survey describes the last search for missing destinations.
type survey struct {
	changes, serial uint64    // of the metadata, and header.serial
	at              time.Time // monotonic; zero if it found work
}

// goesOn reports whether the survey has found work, or has yet to see the newest records.
func (s survey) goesOn(h header) bool { return s.at.IsZero() || s.serial != h.serial }

// inherit addresses the records of missing topics to their successors, and reports those that have none. Its errors
// are those of the database.
func (c *courier) inherit(ctx context.Context, h header, standby time.Duration) error {
	meta := c.env.Meta
	now := time.Now()
	last := c.survey
	changes, _ := meta.Watch()
	recent := now.Sub(last.at) < surveyEvery
	unchanged := h.serial == last.serial
	if len(c.orphans) > 0 {
		// Their records can leave without a trace in the header, and the courier stops with the last of them.
		unchanged = false
		recent = recent && h.Waiting+h.Due > 0
	}
	if changes == last.changes && (unchanged || recent) && !last.at.IsZero() {
		return nil
	}

	topics, err := view(c.DB, (*tables).topics)
	if err != nil {
		return err
	}
	c.survey = survey{changes, h.serial, now}
	c.reportOrphans(topics)

	inherited := c.findRestored(topics, now)
	if len(inherited) == 0 {
		return nil
	}

	c.survey.at = time.Time{}
	if c.redirects.observe(inherited[0]) < standby {
		return nil
	}

	ctx, cancel := clock.CancelAfter(ctx, c.env.CallTimeout)
	defer cancel()
	for _, from := range inherited {
		if c.proposeRedirect(ctx, from) != nil {
			break // the log or the metadata are unavailable, which is reported elsewhere
		}
	}
	return nil
}

// findRestored returns the topics that have a usable successor, and notes which are missing without any.
func (s *store) findRestored(topics []storage.Incarnation, now time.Time) (inherited []storage.Incarnation) {
	missing := map[storage.Incarnation]time.Time{}
	for _, id := range topics {
		switch successor, ok := lineage.Successor(s.env.Meta, id); {
		case lineage.Usable(successor):
			inherited = append(inherited, id)
		case !ok && lineage.Missing(s.env.Meta, id):
			missing[id] = s.missingSince(id, now)
		}
	}
	s.missing.Store(&missing)
	return inherited
}

// missingSince returns since when this replica has seen a topic missing without a successor, or else now.
func (s *store) missingSince(id storage.Incarnation, now time.Time) time.Time {
	if all := s.missing.Load(); all != nil && !(*all)[id].IsZero() {
		return (*all)[id]
	}
	return now
}

// proposeRedirect proposes one inherit command for a missing topic, if it has a usable successor.
func (s *store) proposeRedirect(ctx context.Context, from storage.Incarnation) error {
	meta := s.env.Meta
	if _, unknown := meta.TopicByIncarnation(from); unknown != nil {
		if err := meta.Barrier(ctx); err != nil {
			return err
		}
	}

	successor, _ := lineage.Successor(meta, from)
	if !lineage.Usable(successor) {
		return nil
	}

	q := redirect{from, Topic{successor.Incarnation, uint32(len(successor.Partitions))}}
	return s.propose(ctx, command{op: opInherit, redirect: q})
}

// hold returns why due records must wait after a failure to deliver them, or nil if they are to be
// discarded.
func (s *source) hold(failure error) error {
	meta := s.env.Meta
	id := s.to.Incarnation
	now := time.Now()
	if !lineage.Missing(meta, id) {
		return failure
	}
	if now.Sub(s.missingSince(id, now)) < holdTime {
		return errHeld
	}

	// Discarding cannot be undone, so it needs proof of the deletion, and metadata that would show a restore.
	if !s.gone() || meta.Barrier(s.lifetime) != nil {
		return failure
	}
	if _, ok := lineage.Successor(meta, id); ok {
		return fmt.Errorf("the topic is being restored: %w", failure)
	}
	return nil
}
