package schedulestate

import (
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// An orphan is a destination that has records, although its topic is deleted. It is reported at once, because
// its timers can be saved only until they are due.
type orphan struct {
	id   storage.Incarnation
	name string // empty if the metadata do not know the topic
}

// orphanOf reports whether a destination is an orphan, according to the local metadata.
func orphanOf(meta *metastore.Store, id storage.Incarnation) (orphan, bool) {
	t, err := meta.TopicByIncarnation(id)
	if successor, ok := lineage.Successor(meta, id); ok {
		t, err = successor, nil
	}
	if err != nil {
		return orphan{id: id}, errors.Is(err, metastore.ErrTopicNotFound)
	}
	return orphan{id, t.Name}, t.State != metastore.TopicActive && t.State != metastore.TopicRestoring
}

// reportOrphans lists a problem for each orphan among the destinations, and ends those of all others.
func (c *courier) reportOrphans(destinations []storage.Incarnation) {
	previous := c.orphans
	c.orphans = nil

	for _, id := range destinations {
		o, ok := orphanOf(c.env.Meta, id)
		if !ok {
			continue
		}
		if c.orphans == nil {
			c.orphans = map[orphan]*problem.Tracker{}
		}

		if c.orphans[o] = previous[o]; c.orphans[o] == nil {
			c.orphans[o] = c.trackOrphan(o)
		}
		delete(previous, o)
	}

	for _, ended := range previous {
		ended.End()
	}
}

// trackOrphan begins the problem of an orphan. Its subject names no node, because every replica reports the same.
func (s *store) trackOrphan(o orphan) *problem.Tracker {
	kind := problem.ScheduledTopicDeleted
	subject := problem.Subject{Topic: o.name}
	target := quote.Shell(o.name)
	if o.name == "" {
		kind = problem.ScheduledTopicUnknown
		subject.Topic = o.id.String()
		target = "NAME"
	}

	_, name, _ := reserved.Split(s.env.Topic.Name)
	store := quote.Shell(name)
	if !Holds(s.env.Topic.Name, s.env.Topic.Config) {
		store += " -kv"
	}

	facts := problem.Progress{Blocked: true}
	facts.Fail(time.Now(), fmt.Sprintf("%s wait for it; to send them to a new topic, run `stele schedule redirect -store %s -from %v -topic %s`",
		s.describeRecords(), store, o.id, target))

	tracker := s.env.Problems.Track(kind)
	tracker.Set(subject, facts)
	return tracker
}
