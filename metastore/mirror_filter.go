package metastore

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// A member may give a mirror only some topics. It keeps nothing between calls, while the rights of the mirror's user may
// change, so the mirror catches up in two ways:
//
//   - The response to a linearizable read has all of the mirror's topics, whether or not they have changed. A topic is
//     thus found from the moment that the user may see it.
//   - A mirror that has had filtered updates, and then gets one that is not, loads everything anew.
//
// A topic that the user may no longer see stays in the mirror, where it would otherwise count as deleted.

// filteredMark is the last of the deleted topics in a filtered update. No topic has it, so earlier releases ignore it.
var filteredMark raftlog.Incarnation

// A PollFilter is not meant for hosts: it is exported only for the packages of this module.
// It limits what a mirror gets. The zero value gives it everything.
type PollFilter struct {
	// Topics, if not nil, returns those of some topics that the mirror gets. It must not modify them.
	Topics func([]*Topic) ([]*Topic, error)
	// Refusal, if not nil, returns the error for a mirror that needs metadata. One that has some keeps that, and gets
	// responses without news. Its calls then reach the members, which deny them, and it misses no change meanwhile.
	Refusal func() error
}

// awaitUpdate waits for news, and returns what a filter leaves of them.
func (s *Store) awaitUpdate(ctx context.Context, q mirrorRequest, f PollFilter) (*mirrorUpdate, error) {
	awaited := q
	if f.Refusal != nil {
		awaited.since = s.machine.applied().Index // its own stays behind, which would end every wait at once
	}

	st := s.awaitChange(ctx, awaited)
	if err := s.stopped(); err != nil {
		return nil, raftlog.Retry(err)
	}

	u, err := s.machine.filteredChanges(q, f)
	if err != nil {
		return nil, err
	}
	u.responder = s.config.Node
	u.term = st.Term
	u.leader = st.Leader
	return u, nil
}

func (m *machine) filteredChanges(q mirrorRequest, f PollFilter) (u *mirrorUpdate, err error) {
	switch {
	case f.Refusal != nil:
		u = &mirrorUpdate{index: q.since}
		m.read(func(c *catalog) { u.cluster = c.cluster })
		return u, nil
	case f.Topics == nil:
		return m.changesSince(q.since), nil
	}

	m.mu.Lock()
	u = m.changesSinceLocked(q.since)
	if q.linearizable && q.wait == 0 { // not for the polls of an idle mirror, which should cost little
		u.topics = slices.Collect(maps.Values(m.mu.catalog.topics))
	}
	m.mu.Unlock()

	u.filtered = true
	u.topics, err = f.Topics(u.topics)
	return u, err
}

// fetch is fetchUpdate, except that it loads all topics once the member has stopped filtering them.
func (m *mirror) fetch(ctx context.Context, source raftlog.NodeID, q mirrorRequest) (*mirrorUpdate, error) {
	u, err := m.s.fetchUpdate(ctx, source, q)
	if err != nil || !m.lacksTopicsFor(u) {
		return u, err
	}
	return m.s.fetchUpdate(ctx, source, mirrorRequest{atLeast: u.index})
}

// lacksTopicsFor reports whether u builds on topics that the mirror was not given.
func (m *mirror) lacksTopicsFor(u *mirrorUpdate) bool {
	// An update without members is that of a refusal.
	return m.filtered.Load() && !u.filtered && !u.complete && len(u.members) > 0
}

// revealsLocked reports whether an update to the index that the mirror already has changes its topics.
func (m *mirror) revealsLocked(u *mirrorUpdate) bool {
	if !m.filtered.Load() {
		return false
	}

	c := m.s.machine.mu.catalog
	differs := func(t *Topic) bool {
		had := c.topics[t.Incarnation]
		return had == nil || !bytes.Equal(appendMirrored(nil, had), appendMirrored(nil, t))
	}
	return (u.complete && !u.filtered) || slices.ContainsFunc(u.topics, differs)
}
