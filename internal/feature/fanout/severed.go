package fanout

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Deleting a topic ends its attachments. A restore of only one end cannot bring them back, because
// the other end has moved on. Nothing fails then, and the child just gets no records, so each node
// remembers the attachments that it has seen end in that way.
const (
	severedFor   = 24 * time.Hour
	severedEvery = 5 * time.Second // how often they are reviewed
	maxSevered   = 1024
)

// A severed is an attachment that a deletion has ended.
type severed struct {
	metastore.Attachment
	child string
	at    time.Time // monotonic
}

// A linkWatch lists a problem for each severed attachment of which both topics exist again.
type linkWatch struct {
	env      *ext.Env
	cursor   metastore.TopicCursor
	attached map[storage.Incarnation]metastore.Attachment // by child
	severed  map[lineage.ID]severed                       // by child
	reviewed time.Time                                    // monotonic
}

// watchLinks keeps the problems of attachments up to date.
func (s *Service) watchLinks() {
	w := linkWatch{
		env:      &s.env,
		attached: map[storage.Incarnation]metastore.Attachment{},
		severed:  map[lineage.ID]severed{},
	}
	clock.Loop(s.env.Life, s.env.Meta.CaughtUp(), func() clock.Wake {
		next := w.pass()
		s.unapplied.review()
		return next
	})
}

func (w *linkWatch) pass() clock.Wake {
	_, changed := w.env.Meta.Watch()
	changes, _ := w.env.Meta.TopicChanges(&w.cursor)
	now := time.Now()
	for _, c := range changes {
		w.observe(c, now)
	}
	if len(w.severed) == 0 {
		return clock.Wake{On: changed}
	}

	if now.Sub(w.reviewed) >= severedEvery {
		w.reviewed = now
		for id, s := range w.severed {
			if now.Sub(s.at) < severedFor {
				w.review(s)
			} else {
				w.forget(id)
			}
		}
	}
	return clock.Wake{On: changed, After: severedEvery}
}

// observe follows the attachment of a changed topic to its parent.
func (w *linkWatch) observe(c metastore.TopicChange, now time.Time) {
	meta := w.env.Meta
	id := c.Incarnation
	if _, all := meta.Attachments(id); len(all) > 0 && all[0].Child == id {
		w.attached[id] = all[0]
		w.forget(lineage.Of(id))
		return
	}

	// An attachment that ended while both topics exist was detached on purpose.
	a, ok := w.attached[id]
	delete(w.attached, id)
	if ok && c.Old != nil && len(w.severed) < maxSevered && (lineage.Missing(meta, a.Parent) || lineage.Missing(meta, a.Child)) {
		w.severed[lineage.Of(id)] = severed{a, c.Old.Name, now}
	}
}

func (w *linkWatch) review(s severed) {
	subject := problem.Subject{Topic: s.child}
	parent := w.current(s.Parent)
	if lineage.Usable(parent) && lineage.Usable(w.current(s.Child)) {
		w.env.Problems.Note(problem.AttachmentLost, subject, fmt.Sprintf("its parent was %q, with a delay of %v", parent.Name, s.Delay))
	} else {
		w.env.Problems.Forget(problem.AttachmentLost, subject)
	}
}

// current returns a topic, or the restored topic that has replaced it.
func (w *linkWatch) current(id storage.Incarnation) metastore.Topic {
	t, ok := lineage.Successor(w.env.Meta, id)
	if !ok {
		t, _ = w.env.Meta.TopicByIncarnation(id) // an unknown topic is not usable
	}
	return t
}

func (w *linkWatch) forget(child lineage.ID) {
	if s, ok := w.severed[child]; ok {
		delete(w.severed, child)
		w.env.Problems.Forget(problem.AttachmentLost, problem.Subject{Topic: s.child})
	}
}
