package metastore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// # Soft deletion
//
// A soft-deleted (retired) topic can be undeleted until its grace period ends:
//
//	            retire                all partitions are closed
//	active ───────────────▶ retiring ─────────────────────────▶ retired
//	  ▲                      ▲     │ restore                     │   │ purge: the grace
//	  │                      │     ▼                             │   │ period has ended
//	  │       restored       │   restoring ◀─────────────────────┘   │
//	  └──────────────────────┼────── │           restore             ▼
//	     all are open again  └───────┘ retire                     deleting ──▶ deleted
//
// A hard deletion moves any existing topic to deleting, which is irreversible.
//
// Each soft deletion of a topic gets a higher number. All related commands carry that number,
// as do the partition entries that close and reopen the topic. A late command for one deletion
// therefore cannot affect a topic that was undeleted or deleted again since.
//
// Deleting a retiring or retired topic again also increases the number, to fence an earlier
// undelete request whose outcome is unknown. Its partitions stay closed under the first of
// these numbers (Deletion.First), so repeated deletions cannot keep the closing from finishing.
//
// Log order alone decides a race between undelete and purge: each leaves the state that the
// other requires.

// # Soft deletion after a forced recovery
//
// A forced recovery can lose the end of the metadata log or of a partition's log, so either may
// have missed deletions that the other has seen. The old numbers cannot repair this, because a
// partition ignores numbers below the highest it has seen. Therefore:
//
//	retiring, retired or  gets a number of the new epoch, higher than any that its
//	restoring topic       partitions have seen, and they are closed or reopened again;
//	                      a retired topic is retiring until then
//	active topic          keeps its number; a partition that is found closed is
//	                      reopened with the number from TakenBack
//
// TakenBack returns the number up to which deletions are known to be undone. Even a stale value
// never reopens a partition for a deletion that is still in effect. Let n be such a value of
// epoch e, read while the topic was active or restoring. Let d be a deletion in effect in the
// surviving metadata. The state that was read either precedes that metadata or was lost in a
// recovery.
//
//	1. If d came later in epoch e, its First is above n, because n is the topic's
//	   previous number or number 0 of epoch e.
//	2. If d came later or continues in a later epoch, it is above all of epoch e.
//	3. If d came earlier, it was undone in the state that was read. It is in effect
//	   only if that undelete was lost, and only until the recovery is applied. The
//	   user has then requested an undelete after the deletion.
//
// In cases 1 and 2, a partition that receives n and d in any order ends up closed. A recovery
// can still lose an acknowledged deletion from the metadata. A partition can also lose its
// closing, and is then open until it is closed under the new number. The topic becomes retired
// again once all partitions are closed.

// Limits of a soft deletion's grace period.
const (
	MinDeleteGrace = time.Second
	MaxDeleteGrace = 10 * 365 * 24 * time.Hour
)

// Deletion describes a topic's latest soft deletion.
type Deletion struct {
	// Number identifies the deletion within the topic's incarnation. It increases with every
	// soft deletion, even of a retired topic, and when a forced recovery renumbers it.
	// Undeleting keeps it. It is 0 if the topic was never soft-deleted.
	Number uint64
	// First is the number under which the partitions are closed: the value of Number when the
	// topic became retiring or was last renumbered. It is 0 for an active topic.
	First uint64
	// At is the time of the request, by the clock of the node that received it. Until is the
	// end of the grace period. Both are 0 for an active topic.
	At, Until Stamp
}

// nextDeletion returns the deletion number after last. Like an ID, it includes the recovery
// epoch, because a forced recovery may lose numbers that partitions have seen.
func nextDeletion(last, epoch uint64) uint64 {
	if of, n := splitID(last); of == epoch {
		return makeID(epoch, n+1)
	}
	return makeID(epoch, 1)
}

// checkGrace validates a grace period.
func checkGrace(grace time.Duration) error {
	if grace < MinDeleteGrace || grace > MaxDeleteGrace {
		return invalid("DeleteGrace", grace, "%v to %v (10 years), or 0: none", MinDeleteGrace, MaxDeleteGrace)
	}
	return nil
}

// retireTopic soft-deletes a topic.
type retireTopic struct {
	Incarnation raftlog.Incarnation
	Number      uint64 // deletion number
	At, Until   Stamp
}

func (retireTopic) kind() CommandType { return typeRetireTopic }

func (c retireTopic) check() error {
	if c.Until < c.At || c.Until-c.At > Stamp(MaxDeleteGrace.Milliseconds()) {
		return invalid("Deletion.Until", uint64(c.Until), "%d to %d: from the time of the deletion until %v later",
			uint64(c.At), uint64(c.At)+uint64(MaxDeleteGrace.Milliseconds()), MaxDeleteGrace)
	}
	return checkGrace(time.Duration(c.Until-c.At) * time.Millisecond)
}

func (c retireTopic) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), c.Number)
	return appendUint(appendUint(b, uint64(c.At)), uint64(c.Until))
}

func (d *decoder) retireTopic() retireTopic {
	return retireTopic{d.id16(), d.Uvarint(), Stamp(d.Uvarint()), Stamp(d.Uvarint())}
}

// apply is idempotent. c.Number must be the next deletion number, or the current one of a
// retiring or retired topic. A duplicate that arrives after an undelete is therefore stale.
//
// If the topic is already retiring or retired, the later deadline wins, so that no earlier
// promise is broken. The number always increases, because an undelete request in flight is
// invisible in the state and must be fenced. The partitions stay closed under First. They
// cannot be reopened for that number or a later one, since the topic has been neither restoring
// nor active since.
func (c retireTopic) apply(t *tx) (any, error) {
	head, ok := t.topic(c.Incarnation)
	if !ok {
		return nil, ErrTopicNotFound
	}
	if err := head.refuseSystem(); err != nil {
		return nil, err
	}

	last := head.Deletion
	retired := head.State == TopicRetiring || head.State == TopicRetired
	switch {
	case head.State == TopicDeleting:
		return nil, named(ErrTopicDeleting, head.Name)
	case c.Number != nextDeletion(last.Number, t.cluster().Epoch) && !(retired && c.Number == last.Number):
		return nil, staleDeletion(head, c.Number)
	case retired:
		head.Deletion = Deletion{c.Number, last.First, last.At, max(last.Until, c.Until)}
	default:
		head.State = TopicRetiring
		head.Deletion = Deletion{c.Number, c.Number, c.At, c.Until}
	}

	t.putHead(c.Incarnation, head)
	return existingTopic(t, createTopic{Incarnation: c.Incarnation, Name: head.Name}, head)
}

func staleDeletion(head topicHead, number uint64) error {
	return fmt.Errorf("%w: topic %q is %v, its last deletion is number %d, not %d",
		ErrStale, head.Name, head.State, head.Deletion.Number, number)
}

// putHead stores a change of a topic's state or deletion.
func (t *tx) putHead(i raftlog.Incarnation, head topicHead) {
	t.put(keyIncarnation(tableTopic, i), head.encode())
	t.changes = append(t.changes, change{topic: i, state: head.State, deletion: head.Deletion})
}

// stepTopic moves a soft-deleted topic to another state.
type stepTopic struct {
	Incarnation raftlog.Incarnation
	Number      uint64 // deletion number; Deletion.First if To is TopicRetired
	To          TopicState
	Now         Stamp // the leader's time if To is TopicDeleting, otherwise 0
}

func (stepTopic) kind() CommandType { return typeStepTopic }

func (c stepTopic) check() error {
	switch c.To {
	case TopicRetired, TopicRestoring, TopicActive, TopicDeleting:
	default:
		return invalid("Topic.State", c.To, "%v, %v, %v or %v", TopicRetired, TopicRestoring, TopicActive, TopicDeleting)
	}
	if c.Now != 0 && c.To != TopicDeleting {
		return invalid("Now", uint64(c.Now), "0 unless the new state is %v", TopicDeleting)
	}
	return nil
}

func (c stepTopic) appendBody(b []byte) []byte {
	b = append(appendUint(append(b, c.Incarnation[:]...), c.Number), byte(c.To))
	return appendUint(b, uint64(c.Now))
}

func (d *decoder) stepTopic() stepTopic {
	return stepTopic{d.id16(), d.Uvarint(), TopicState(d.Byte()), Stamp(d.Uvarint())}
}

// apply is idempotent. It changes nothing if the topic has already reached the requested state
// in this deletion, or has finished the requested undelete.
func (c stepTopic) apply(t *tx) (any, error) {
	head, ok := t.topic(c.Incarnation)
	if !ok {
		if _, dead := t.tombstone(c.Incarnation); dead && c.To == TopicDeleting {
			return nil, nil
		}
		return nil, ErrTopicNotFound
	}
	if head.State == TopicDeleting && c.To != TopicDeleting {
		return nil, named(ErrTopicDeleting, head.Name)
	}

	from := head.State
	d := head.Deletion
	number := d.Number
	if c.To == TopicRetired {
		number = d.First
	}
	if number != c.Number || c.Number == 0 {
		return nil, staleDeletion(head, c.Number)
	}

	softDeleted := from == TopicRetiring || from == TopicRetired
	switch {
	case from == c.To, from == TopicActive && c.To == TopicRestoring:
		return nil, nil
	case from == TopicRetiring && c.To == TopicRetired: // all partitions are closed
	case softDeleted && c.To == TopicRestoring: // an undelete begins
	case from == TopicRestoring && c.To == TopicActive: // all partitions are open again
		head.Deletion = Deletion{Number: d.Number}
	case softDeleted && c.To == TopicDeleting && c.Now >= d.Until: // the grace period has ended
	default:
		return nil, staleDeletion(head, c.Number)
	}

	head.State = c.To
	t.putHead(c.Incarnation, head)
	return nil, nil
}

// renumberDeletions gives each soft deletion in progress a number of the new epoch.
func (c recovery) renumberDeletions(t *tx) error {
	return t.scan([]byte{tableTopic}, func(key, value []byte) error {
		d := newDecoder(value)
		head := d.topicRecord()
		if err := errors.Join(d.End(), wantLength(key, 1+16)); err != nil {
			return corrupt("key %q: %w", key, err)
		}

		switch head.State {
		case TopicRetired:
			head.State = TopicRetiring
		case TopicRetiring, TopicRestoring:
		default:
			return nil
		}

		number := nextDeletion(head.Deletion.Number, c.Epoch)
		head.Deletion.Number = number
		head.Deletion.First = number
		t.putHead([16]byte(key[1:]), head)
		return nil
	})
}

// TakenBack returns the number up to which a topic's soft deletions are known to be undone, or
// 0. A partition that was closed under this number or a lower one should be reopened with it.
// The result may be stale but is always safe to use. It can exceed the number of every actual
// deletion.
func (s *Store) TakenBack(i raftlog.Incarnation) (number uint64) {
	if s.Failed() != nil {
		return 0
	}
	s.machine.read(func(c *catalog) {
		if t := c.topics[i]; t != nil && c.cluster.Version >= typeRetireTopic.needs() {
			number = takenBack(t.State, t.Deletion.Number, c.cluster.Epoch)
		}
	})
	return number
}

// takenBack returns the number up to which a topic's soft deletions are known to be undone,
// given its state, its last deletion number and the recovery epoch.
func takenBack(s TopicState, last, epoch uint64) uint64 {
	if s != TopicActive && s != TopicRestoring {
		return 0
	}
	return max(last, makeID(epoch, 0))
}

// refusedBy returns the error for using a topic that is not active.
func refusedBy(i raftlog.Incarnation, head topicHead) error {
	switch head.State {
	case TopicRetiring, TopicRetired:
		return &TopicRetiredError{head.Name, i, head.Deletion.At, head.Deletion.Until}
	case TopicRestoring:
		return named(ErrTopicRestoring, head.Name)
	}
	return named(ErrTopicDeleting, head.Name)
}

// Refusal returns nil if the topic is active. Otherwise it returns why the topic cannot be read
// or written: a *TopicRetiredError, ErrTopicRestoring or ErrTopicDeleting.
func (t *Topic) Refusal() error {
	if t.State == TopicActive {
		return nil
	}
	return refusedBy(t.Incarnation, t.head())
}

// TopicRetiredError reports an attempt to use a soft-deleted topic or its name. It matches
// raftlog.ErrRefused. The condition lasts until the grace period ends, or the topic is
// undeleted or hard-deleted.
type TopicRetiredError struct {
	Name        string
	Incarnation raftlog.Incarnation
	At          Stamp // time of the deletion
	// Until is the deadline for undeleting, by the clock of the node that received the deletion
	// request. The purging node's clock may be up to two minutes ahead, so the grace period may
	// end that much earlier. It may also end later.
	Until Stamp
}

func (e *TopicRetiredError) Error() string {
	return fmt.Sprintf("metastore: the topic %q was deleted at %s and keeps its name until %s: "+
		"until then it can be undeleted, or deleted permanently with WithGrace(0) or `stele delete -topic %[1]s -grace 0`",
		e.Name, e.At.Time().UTC().Format(time.RFC3339), e.Until.Time().UTC().Format(time.RFC3339))
}

// Unwrap returns raftlog.ErrRefused.
func (e *TopicRetiredError) Unwrap() error { return raftlog.ErrRefused }

// MayRetire checks whether soft deletion with this grace period is possible for any topic. It
// returns an *InvalidError if not.
func (s *Store) MayRetire(grace time.Duration) error {
	return checkGrace(grace)
}

// RetireTopic starts a soft deletion of t, as last read by the caller. The grace period starts
// at at and must be 1 s to 10 years. The returned topic's Deletion has the new Number, and the
// First under which to close the partitions. An already retired topic gets the new number and
// the later of the two deadlines. The call may be repeated.
//
// Errors: ErrTopicNotFound, ErrTopicDeleting, ErrStale if the topic was deleted or undeleted
// since it was read, and *InvalidError.
func (s *Store) RetireTopic(ctx context.Context, t *Topic, at time.Time, grace time.Duration) (Topic, error) {
	if err := checkGrace(grace); err != nil {
		return Topic{}, err
	}

	number := t.Deletion.Number
	from := Stamp(max(0, at.UnixMilli()))
	s.machine.read(func(c *catalog) { number = nextDeletion(number, c.cluster.Epoch) })
	v, err := s.propose(ctx, retireTopic{t.Incarnation, number, from, from + Stamp(grace.Milliseconds())})
	if err != nil {
		return Topic{}, err
	}

	got, ok := v.(*Topic)
	if !ok {
		return Topic{}, errNoValue
	}
	return *got, nil
}

// SetTopicRetired records that all partitions were closed under first, the topic's
// Deletion.First. It may be repeated. Errors are as for RetireTopic, including ErrStale after
// an undelete.
func (s *Store) SetTopicRetired(ctx context.Context, i raftlog.Incarnation, first uint64) error {
	_, err := s.propose(ctx, stepTopic{i, first, TopicRetired, 0})
	return err
}

// RestoreTopic starts to undo the soft deletion with the given number. After that, the topic is
// not purged. It may be repeated.
//
// Errors: ErrTopicNotFound or ErrTopicDeleting if it is too late, and ErrStale if there was a
// newer deletion.
func (s *Store) RestoreTopic(ctx context.Context, i raftlog.Incarnation, number uint64) error {
	_, err := s.propose(ctx, stepTopic{i, number, TopicRestoring, 0})
	return err
}

// SetTopicRestored records that all partitions of an undeleted topic were reopened. It may be
// repeated. Errors are as for RestoreTopic, including ErrStale if the topic was deleted again.
func (s *Store) SetTopicRestored(ctx context.Context, i raftlog.Incarnation, number uint64) error {
	_, err := s.propose(ctx, stepTopic{i, number, TopicActive, 0})
	return err
}

// PurgeTopic moves a soft-deleted topic to TopicDeleting if its grace period has ended at now,
// this node's current time. It returns ErrStale if the topic was undeleted or the period has
// not ended, and *raftlog.NotLeaderError unless this node is the metadata leader.
func (s *Store) PurgeTopic(ctx context.Context, i raftlog.Incarnation, number uint64, now time.Time) error {
	_, err := s.proposeAsLeader(ctx, stepTopic{i, number, TopicDeleting, Stamp(max(0, now.UnixMilli()))})
	return err
}
