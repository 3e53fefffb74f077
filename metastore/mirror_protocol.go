package metastore

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// MethodPoll is the call that updates a mirror; see [OpenClient]. The member keeps
// nothing between calls, and any member can continue where another left off.
//
// Notation and records are those of format.go.
//
//	request   version:1 since linearizable:bool at-least wait-ms term leader
//	response  version:1 zero:1 update
//	update    responder term leader index changed-at cluster newest conf
//	          n (member-record liveness)
//	          n (epoch recovery)
//	          complete:bool n (incarnation:id topic-record n partition) n deleted:id
//
// since is the applied index that the mirror has, or 0. The update holds the state at
// index: all members, and the topics that changed after since. If complete is set, it
// holds all topics instead. Recoveries are omitted unless changed-at, the index of the
// last change that wakes watchers, is after since. leader is a replica ID, or 0.
//
// The member responds once it has applied at-least, after a linearizable read if one is
// requested. It then waits up to wait-ms while there is no news: nothing has changed after
// since, and it has the request's term and leader.
//
// The last deleted ID is zero if the member has left topics out; see mirror_filter.go.
const MethodPoll = "meta.mirror"

const (
	mirrorVersion = 1
	maxMirrorWait = time.Minute
)

type mirrorRequest struct {
	since, atLeast raftlog.Index
	linearizable   bool
	wait           time.Duration
	term           raftlog.Term
	leader         raftlog.ReplicaID
}

func (q mirrorRequest) encode() []byte {
	b := codec.AppendBool(appendUint([]byte{mirrorVersion}, uint64(q.since)), q.linearizable)
	b = appendUint(appendUint(b, uint64(q.atLeast)), uint64(q.wait.Milliseconds()))
	return appendUint(appendUint(b, uint64(q.term)), uint64(q.leader))
}

func decodeMirrorRequest(b []byte) (q mirrorRequest, err error) {
	d := newDecoder(b)
	d.Version(mirrorVersion)
	q.since = raftlog.Index(d.Uvarint())
	q.linearizable = d.Bool()
	q.atLeast = raftlog.Index(d.Uvarint())
	q.wait = time.Duration(d.UvarintMax(uint64(maxMirrorWait.Milliseconds()))) * time.Millisecond
	q.term = raftlog.Term(d.Uvarint())
	q.leader = raftlog.ReplicaID(d.Uvarint())
	return q, d.End()
}

// A mirrorUpdate brings a non-member's copy of the metadata to the state at index. It applies to
// any copy at or after the index named in the request.
type mirrorUpdate struct {
	responder        raftlog.NodeID
	term             raftlog.Term
	leader           raftlog.ReplicaID
	index, changedAt raftlog.Index
	conf             raftlog.ConfState
	summary          // without nextReplica
	complete         bool
	topics           []*Topic
	deleted          []raftlog.Incarnation
	filtered         bool
}

func (u *mirrorUpdate) encode() []byte {
	b := []byte{mirrorVersion, 0}
	for _, v := range [...]uint64{uint64(u.responder), uint64(u.term), uint64(u.leader), uint64(u.index), uint64(u.changedAt)} {
		b = appendUint(b, v)
	}
	b = appendConf(appendUint(append(b, u.cluster.encode()...), uint64(u.newest)), u.conf)

	b = appendUint(b, uint64(len(u.members)))
	for _, m := range u.members {
		// Clients need not be upgraded with the members, and released ones reject these flags.
		m.Liveness.Disposable = false
		m.Liveness.Automatic = false
		b = appendLiveness(append(b, encodeMember(m)...), m.Liveness)
	}

	b = appendUint(b, uint64(len(u.recoveries)))
	for _, r := range u.recoveries {
		b = append(appendUint(b, r.Epoch), r.encode()...)
	}

	b = appendUint(codec.AppendBool(b, u.complete), uint64(len(u.topics)))
	for _, t := range u.topics {
		b = appendMirrored(b, t)
	}

	deleted := u.deleted
	if u.filtered {
		deleted = append(slices.Clip(deleted), filteredMark)
	}
	b = appendUint(b, uint64(len(deleted)))
	for _, i := range deleted {
		b = append(b, i[:]...)
	}
	return b
}

func appendMirrored(b []byte, t *Topic) []byte {
	b = appendUint(append(append(b, t.Incarnation[:]...), t.head().encode()...), uint64(len(t.Partitions)))
	for _, p := range t.Partitions {
		b = appendPartition(b, p.forClients())
	}
	return b
}

func decodeMirrorUpdate(b []byte) (*mirrorUpdate, error) {
	d := newDecoder(b)
	u := &mirrorUpdate{}
	d.Version(mirrorVersion)
	if d.Bool() {
		d.Failf("the member runs a release that is too old")
	}

	u.responder = raftlog.NodeID(d.Uvarint())
	u.term = raftlog.Term(d.Uvarint())
	u.leader = raftlog.ReplicaID(d.Uvarint())
	u.index = raftlog.Index(d.Uvarint())
	u.changedAt = raftlog.Index(d.Uvarint())
	u.cluster = d.cluster()
	u.newest = d.commandType()
	u.conf = d.conf()

	for range d.Count(minMemberBytes) {
		m := d.memberRecord()
		m.Liveness = d.liveness()
		u.members = append(u.members, m)
	}

	for range d.Count(16) {
		epoch := d.Uvarint()
		r := d.recoveryRecord()
		r.Epoch = epoch
		u.recoveries = append(u.recoveries, r)
	}

	u.complete = d.Bool()
	for range d.Count(16) {
		u.topics = append(u.topics, d.topic((*decoder).topicRecord))
	}
	for range d.Count(16) {
		u.deleted = append(u.deleted, d.id16())
	}

	if last := len(u.deleted) - 1; last >= 0 && u.deleted[last] == filteredMark {
		u.deleted = u.deleted[:last]
		u.filtered = true
	}
	return u, d.End()
}

// serveMirror serves MethodPoll.
func (s *Store) serveMirror(ctx context.Context, _ raftlog.NodeID, request []byte) ([]byte, error) {
	return s.ServePoll(ctx, request, PollFilter{})
}

// ServePoll is not meant for hosts: it is exported only for the packages of this module.
// It serves MethodPoll with a filter.
func (s *Store) ServePoll(ctx context.Context, request []byte, f PollFilter) ([]byte, error) {
	if len(request) > 0 && request[0] > mirrorVersion {
		return nil, &UnsupportedError{Call: MethodPoll}
	}
	q, err := decodeMirrorRequest(request)
	if err != nil {
		return nil, raftlog.Refused(fmt.Errorf("metastore: %s request: %w", MethodPoll, err))
	}
	if f.Refusal != nil && (q.since == 0 || q.atLeast > q.since) {
		return nil, f.Refusal()
	}

	if !s.AppliedCaughtUp() || s.Failed() != nil {
		return nil, s.unavailable()
	}
	if host := s.config.Host; host != nil && host.Stalled() > 0 { // it knows a leader, but applies nothing
		return nil, raftlog.Retry(raftlog.ErrDiskStalled)
	}

	// A mirror is ahead of a sole member that was started on an older copy of its disk. Such a member
	// writes next to nothing by itself, so the wait below would last for hours.
	if q.since > s.machine.applied().Index && len(s.Members()) == 1 {
		_, _ = s.propose(ctx, noop{}) // the mirror repeats its request until the log has caught up
	}

	if q.linearizable {
		err = s.Barrier(ctx)
	}
	if err == nil {
		err = s.waitApplied(ctx, max(q.since, q.atLeast))
	}
	if err != nil {
		return nil, err
	}

	u, err := s.awaitUpdate(ctx, q, f)
	if err != nil {
		return nil, err
	}
	return u.encode(), nil
}

// awaitChange waits up to q.wait for a change of the metadata, term or leader, and returns the
// status of the metadata group.
func (s *Store) awaitChange(ctx context.Context, q mirrorRequest) raftlog.Status {
	ctx, cancel := clock.CancelAfter(ctx, q.wait)
	defer cancel()

	for m := s.machine; ; {
		leaderChanged := s.leaderChange()
		m.mu.Lock()
		changedAt := m.mu.changedAt
		changed := m.mu.changed.Wait()
		m.mu.Unlock()

		st := s.group.Status()
		hasUpdate := changedAt > q.since || st.Term != q.term || st.Leader != q.leader
		if q.wait == 0 || hasUpdate || ctx.Err() != nil || s.stopped() != nil {
			return st
		}

		select {
		case <-changed:
		case <-leaderChanged:
		case <-ctx.Done():
		case <-s.lifetime.Done():
		}
	}
}

// changesSince returns the update from an applied index to the current one. Its cost is
// proportional to the number of changes, unless the change log does not reach back that far.
func (m *machine) changesSince(since raftlog.Index) *mirrorUpdate {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.changesSinceLocked(since)
}

func (m *machine) changesSinceLocked(since raftlog.Index) *mirrorUpdate {
	c := m.mu.catalog
	log := &m.mu.changeLog
	u := &mirrorUpdate{index: m.mu.at.Index, changedAt: m.mu.changedAt, conf: m.mu.at.Conf, summary: c.summary}
	u.nextReplica = 0
	if u.changedAt <= since {
		u.recoveries = nil
	}

	u.complete = since == 0 || since < log.since
	if u.complete {
		u.topics = slices.Collect(maps.Values(c.topics))
		return u
	}

	first, _ := slices.BinarySearch(log.indexes, since+1)
	listed := map[raftlog.Incarnation]bool{}
	for _, i := range log.topics[first:] {
		switch t := c.topics[i]; {
		case listed[i]:
		case t != nil:
			u.topics = append(u.topics, t)
		default:
			u.deleted = append(u.deleted, i)
		}
		listed[i] = true
	}
	return u
}
