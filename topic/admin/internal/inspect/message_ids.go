package inspect

import (
	"encoding/binary"

	"github.com/stelelog/stele/topic"
)

// messageIDs follows a partition's deduplication by message ID.
type messageIDs struct {
	queue  []messageID // oldest first
	known  map[string]bool
	window int64  // ms
	fence  uint32 // batches routed by fewer partitions are refused
}

type messageID struct {
	id    string
	stamp int64
}

// The modes of clause 5.
const (
	idsWrite = 0
	idsProbe = 1
)

// clause returns the body of a clause of a valid batch, or nil.
func clause(data []byte, kind byte) []byte {
	for rest := data[80:][:data[19]]; len(rest) > 0; rest = rest[2+int(rest[1]):] {
		if rest[0] == kind {
			return rest[2:][:rest[1]]
		}
	}
	return nil
}

// admit reports whether b has no message IDs, or only new ones.
func (m *messageIDs) admit(b topic.Batch) bool {
	terms := clause(b.Bytes(), 5)
	if terms == nil {
		return true
	}

	le := binary.LittleEndian
	mode := terms[0]
	partitions := le.Uint32(terms[5:])
	limit := int(le.Uint32(terms[13:]))
	m.window = int64(le.Uint32(terms[1:]))
	m.expire(int64(le.Uint64(terms[17:])))
	if mode == idsProbe {
		m.fence = max(m.fence, partitions)
		return false
	}

	if m.known == nil {
		m.known = map[string]bool{}
	}
	before := len(m.queue)
	var it topic.BatchRecords
	for it.Reset(b); it.Next(); {
		if h := it.Record().Headers; len(h) > 0 && !m.known[string(h[len(h)-1].Value)] {
			id := string(h[len(h)-1].Value)
			m.queue = append(m.queue, messageID{id, b.Stamp()})
			m.known[id] = true
		}
	}

	allNew := len(m.queue)-before == int(b.Count())
	if mode != idsWrite || (allNew && len(m.queue) <= limit && partitions >= m.fence) {
		return true
	}

	// A refused batch leaves none of its IDs behind.
	for _, e := range m.queue[before:] {
		delete(m.known, e.id)
	}
	m.queue = m.queue[:before]
	return false
}

// command applies a control entry. A command (kind 8) of feature 8 has a version and a time.
func (m *messageIDs) command(data []byte) {
	if len(data) > 82 && data[17] == 8 && data[80] == 8 {
		now, _ := binary.Uvarint(data[82:])
		m.expire(int64(now))
	}
}

func (m *messageIDs) expire(now int64) {
	for ; len(m.queue) > 0 && m.queue[0].stamp < now-m.window; m.queue = m.queue[1:] {
		delete(m.known, m.queue[0].id)
	}
}

func (m *messageIDs) rewind(stamp int64) {
	for i := range m.queue {
		m.queue[i].stamp = min(m.queue[i].stamp, stamp)
	}
}
