package kvstate

import (
	"bytes"
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// The marks of a topic's jobs outlive the topic, because a restore delivers the same jobs again. When the leader finds that
// a topic is missing, it writes a note with the time, in decimal Unix milliseconds. The key of the note is the topicPrefix
// itself. The marks are deleted keepMarksFor later, unless the topic has returned.
//
// A topic of another cluster is always missing here. Its sets have a TTL, and one that is newer than the note begins
// the wait anew.
const (
	keepMarksFor = 30 * 24 * time.Hour
	sweepEvery   = time.Hour
)

// A markedTopic describes the keys with one topicPrefix.
type markedTopic struct {
	prefix string
	note   Item // its revision is 0 if there is none

	// These are known only if there is a note.
	hasSets bool
	newest  uint64 // the highest revision of a set
}

// end is the first key after those of t.
func (t markedTopic) end() string { return strings.TrimSuffix(t.prefix, "/") + "0" }

// sweepCommand returns the next change to the keys of a topic, or false if none is due.
func sweepCommand(t markedTopic, exists bool, now time.Time) (Command, bool) {
	noted := t.note.Revision != 0
	missedAt, malformed := strconv.ParseInt(string(t.note.Value), 10, 64)

	switch {
	case noted && (exists || !t.hasSets):
		return Command{Type: CommandCommit, Ops: []Op{{Action: ActionDelete, Key: t.prefix}}}, true
	case exists:
		return Command{}, false
	case !noted || malformed != nil || t.newest > t.note.Revision:
		note := Op{Action: ActionPut, Key: t.prefix, Value: strconv.AppendInt(nil, now.UnixMilli(), 10)}
		return Command{Type: CommandCommit, Ops: []Op{note}}, true
	}

	// The note stays until the last set is gone, because one command deletes only MaxDeleted keys.
	sets := Command{Type: CommandDeleteRange, First: t.prefix + "\x00", End: t.end()}
	return sets, now.Sub(time.UnixMilli(missedAt)) >= keepMarksFor
}

// readMarkedTopics makes one seek for each topic, and reads the sets only of those that have a note.
func readMarkedTopics(r *pebblestore.Reader) (topics []markedTopic, err error) {
	length := len(topicPrefix([8]byte{}))
	for from, more := marksPrefix, true; more && err == nil; {
		more = false
		var t markedTopic
		r.Scan(itemKey(from), itemKey(marksPrefix+"\xff"), func(key, stored []byte) bool {
			var it Item
			if it, err = storedItem(string(key[1:]), stored); err != nil {
				return false
			}
			if len(it.Key) < length || it.Key[length-1] != '/' { // a program has written the key
				return true
			}

			if !more {
				more = true
				t.prefix = it.Key[:length]
			}
			switch {
			case it.Key == t.prefix:
				t.note = Item{Revision: it.Revision, Value: bytes.Clone(it.Value)}
			case strings.HasPrefix(it.Key, t.prefix) && t.note.Revision != 0:
				t.hasSets = true
				t.newest = max(t.newest, it.Revision)
			default:
				return false
			}
			return true
		})

		if more {
			topics = append(topics, t)
			from = t.end()
		}
	}
	return topics, err
}

// sweepMarks removes the marks of topics that have long been gone, until ctx ends. Only the leader does.
func (s *store) sweepMarks(ctx context.Context) {
	for clock.Sleep(ctx, sweepEvery, nil) == nil {
		if s.usesVersion13.Load() && s.env.Standby() == 0 {
			s.sweepOnce(ctx)
		}
	}
}

// sweepOnce ignores errors, because the next sweep repeats whatever has failed.
func (s *store) sweepOnce(ctx context.Context) {
	ctx, cancel := clock.CancelAfter(ctx, sweepEvery/2)
	defer cancel()

	topics, err := pebblestore.View(s.DB, readMarkedTopics)
	now, known := s.time.Reached()
	if err != nil || !known || len(topics) == 0 {
		return
	}

	// Old metadata could lack a topic that has been restored.
	if s.env.Meta.Barrier(ctx) != nil {
		return
	}
	exists := map[string]bool{}
	for _, t := range s.env.Meta.Topics() {
		if t.State.Kept() {
			exists[topicPrefix(lineage.Origin(t.Incarnation, t.Name))] = true
		}
	}

	for _, t := range topics {
		if c, due := sweepCommand(t, exists[t.prefix], now); due {
			_, _ = s.env.Handle.Propose(ctx, c.Encode())
		}
	}
}
