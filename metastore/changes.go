package metastore

import (
	"cmp"
	"maps"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// maxChangeLog bounds a changeLog. At least half as many changes are kept.
const maxChangeLog = 4096

// A changeLog lists the most recently changed topics, oldest first.
type changeLog struct {
	first  uint64 // sequence number of topics[0]
	topics []raftlog.Incarnation
}

func (l *changeLog) add(changes []change) {
	for _, c := range changes {
		if t := cmp.Or(c.created, c.replaced); t != nil {
			l.topics = append(l.topics, t.Incarnation)
		} else if !c.members && !c.cluster {
			l.topics = append(l.topics, c.topic)
		}
	}
	if len(l.topics) > maxChangeLog {
		drop := len(l.topics) - maxChangeLog/2
		l.first, l.topics = l.first+uint64(drop), slices.Clone(l.topics[drop:])
	}
}

// A TopicCursor records the topics that [Store.TopicChanges] has reported. The zero
// value has seen none. It is not safe for concurrent use.
type TopicCursor struct {
	catalog *catalog // replaced by a snapshot
	next    uint64   // in the changeLog
	seen    map[raftlog.Incarnation]*Topic
}

// A TopicChange is the net change of a topic between two calls of
// [Store.TopicChanges]. Old or New is nil if the topic did not exist at that call.
// The topics are shared and must not be modified.
type TopicChange struct {
	Incarnation raftlog.Incarnation
	Old, New    *Topic
}

func (c TopicChange) name() string {
	if t := cmp.Or(c.New, c.Old); t != nil {
		return t.Name
	}
	return ""
}

// TopicChanges returns the topics that have changed on this node since the previous
// call with c, sorted by name. Its cost is proportional to their number. Use
// [Store.Watch] to wait for more.
//
// If c is new, far behind or older than a snapshot, TopicChanges compares all topics
// and reports rescanned. It may then list unchanged topics, and omits those that were
// both created and deleted since the previous call.
func (s *Store) TopicChanges(c *TopicCursor) (changes []TopicChange, rescanned bool) {
	m := s.machine
	current := map[raftlog.Incarnation]*Topic{}
	m.mu.Lock()
	log := &m.mu.changeLog
	if rescanned = c.catalog != m.mu.catalog || c.next < log.first; rescanned {
		for i := range c.seen {
			current[i] = nil
		}
		maps.Copy(current, m.mu.catalog.topics)
	} else {
		for _, i := range log.topics[c.next-log.first:] {
			current[i] = m.mu.catalog.topics[i]
		}
	}
	c.catalog, c.next = m.mu.catalog, log.first+uint64(len(log.topics))
	m.mu.Unlock()
	return c.advance(current), rescanned
}

// advance records the current state of some topics and returns what differs.
func (c *TopicCursor) advance(current map[raftlog.Incarnation]*Topic) (changes []TopicChange) {
	if c.seen == nil {
		c.seen = map[raftlog.Incarnation]*Topic{}
	}
	for i, t := range current {
		if old := c.seen[i]; old != t || t == nil {
			changes = append(changes, TopicChange{i, old, t})
		}
		if c.seen[i] = t; t == nil {
			delete(c.seen, i)
		}
	}
	slices.SortFunc(changes, func(a, b TopicChange) int { return cmp.Compare(a.name(), b.name()) })
	return changes
}
