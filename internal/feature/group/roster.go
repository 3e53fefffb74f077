package group

import (
	"iter"
	"maps"
	"time"

	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

// A roster is what a coordinator remembers of a group beyond its replicated state. It
// tells which members a change concerns: answering all heartbeats after every join would
// cost the square of the group's size.
type roster struct {
	revision groupstate.Revision // of the group when grants was last updated
	grants   map[storage.Incarnation][]grant
	sessions map[groupstate.MemberID]*session
	pass     uint64 // counts the calls of all
}

// A grant is the part of a slot that its owner must be told of.
type grant struct {
	owner    groupstate.MemberID
	revision groupstate.Revision
	moving   bool
}

type session struct {
	heard    time.Time
	expired  bool                // final: the member may be removed at any moment
	revision groupstate.Revision // the assignment has not changed since
	changed  notify.Signal
	pass     uint64 // the last that found the member in the group
}

// follow wakes the members whose assignment has changed since the last call.
func (r *roster) follow(g *groupstate.Group) {
	if r.revision == g.Revision {
		return
	}

	old := r.grants
	r.revision = g.Revision
	r.grants = make(map[storage.Incarnation][]grant, len(g.Topics))
	for _, t := range g.Topics {
		grants := old[t.Incarnation]
		if len(grants) > len(t.Slots) { // forgotten and added again
			grants = nil
		} else {
			delete(old, t.Incarnation)
		}
		grants = append(grants, make([]grant, len(t.Slots)-len(grants))...)

		for i := range t.Slots {
			s := &t.Slots[i]
			if current := (grant{s.Owner, s.Grant, s.Owner != s.Target}); current != grants[i] {
				r.wake(grants[i].owner)
				r.wake(s.Owner)
				grants[i] = current
			}
		}
		r.grants[t.Incarnation] = grants
	}

	for _, grants := range old {
		for _, gone := range grants {
			r.wake(gone.owner)
		}
	}
}

func (r *roster) wake(id groupstate.MemberID) {
	if s := r.sessions[id]; s != nil {
		s.revision = r.revision
		s.changed.Broadcast()
	}
}

// session returns the session of a member. A new one has just been heard, and may have
// missed any change.
func (r *roster) session(id groupstate.MemberID) *session {
	s := r.sessions[id]
	if s == nil {
		s = &session{heard: time.Now(), revision: r.revision}
		r.sessions[id] = s
	}
	return s
}

// all yields the members of g with their sessions, then drops the other sessions.
func (r *roster) all(g *groupstate.Group) iter.Seq2[*groupstate.Member, *session] {
	return func(yield func(*groupstate.Member, *session) bool) {
		r.pass++
		for i := range g.Members {
			s := r.session(g.Members[i].ID)
			s.pass = r.pass
			if !yield(&g.Members[i], s) {
				return
			}
		}
		maps.DeleteFunc(r.sessions, func(_ groupstate.MemberID, s *session) bool { return s.pass != r.pass })
	}
}
