// Package txnstate is the replicated state machine of transactions.
//
// A transaction is one command in a coordinator partition. Applying it checks the
// session, advances the group's offsets and queues the output, or does none of that.
// The output stays in the state until the leader reports it delivered. It is not read
// back from the log, so a stuck target does not keep the log from being trimmed.
package txnstate

import (
	"bytes"
	"iter"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
)

// Limits. Replicas must agree on them, so changing one needs a cluster version.
const (
	// MaxBacklog bounds the Size of all queued items. Sessions take the rest of
	// ext.MaxState.
	MaxBacklog = 14 << 20
	// TargetBacklog is the backlog, as measured by Size, at which a target partition gets no more
	// items.
	TargetBacklog = 2 << 20

	maxSessions  = 4096
	itemOverhead = 64
)

// An Op is the kind of a Request.
type Op uint8

// Commands, which are logged, followed by requests that are not.
const (
	OpOpen    Op = 1 // open a session for Nonce; fence those of Group and Name up to Session
	OpClose   Op = 2 // forget Session
	OpCommit  Op = 3 // commit or refuse transaction Sequence of Session, with Ranges and Items
	OpDecline Op = 4 // refuse transaction Sequence of Session with status Full
	OpSettle  Op = 5 // drop delivered output up to the positions in Items; some up to Mark was discarded
	OpWait    Op = 6 // wait until the output of the transaction at Mark is delivered or discarded
	// OpOffer is OpCommit, and is logged as one, but the leader does not wait for room. It needs
	// cluster version 7, as does an OpWait with Items, which waits only for their targets.
	OpOffer Op = 7
	// OpAwait is OpWait, except that it does not wait for a target to which deliveries have long been
	// failing. It needs cluster version 12.
	OpAwait Op = 8
)

// Waits reports whether op waits for a delivery.
func (op Op) Waits() bool { return op == OpWait || op == OpAwait }

// A SessionID identifies a transactor. IDs rise and are not reused.
type SessionID uint64

// A Request is a command or query. Op determines which fields are used.
type Request struct {
	Op          Op
	Session     SessionID
	Sequence    uint64
	Nonce       uint64 // in later requests, 0 or that of OpOpen; see Classify
	Group, Name string
	Mark        copystate.Mark
	Ranges      []groupstate.Range
	Items       []copystate.Item // by rising target
}

// A Status is the result of a Request.
type Status uint8

// The statuses.
const (
	OK        Status = 0
	Again     Status = 1 // repeat OpWait or OpAwait, or OpOpen with Response.Session
	Fenced    Status = 2 // not committed: the name has a newer session
	Conflict  Status = 3 // not committed: a range of consumed offsets was refused
	Full      Status = 4 // not committed: the backlog is full
	Forgotten Status = 5 // the session or sequence is no longer known
	Discarded Status = 6 // no longer queued, but perhaps discarded for a deleted topic
	Stalled   Status = 7 // of OpAwait: delivered, except to targets for which it does not wait
)

// A Response answers a Request.
type Response struct {
	Status  Status
	Session SessionID      // of OpOpen; see also Blame
	Mark    copystate.Mark // log position of a committed transaction
}

// Blame notes in a response with status Full the index of an item that had no room. It
// uses Session, which older releases ignore there.
func (r *Response) Blame(item int) { r.Session = SessionID(item + 1) }

// Blamed returns the index of the item that had no room in the backlog, if the response has one
// below n.
func (r Response) Blamed(n int) (item int, ok bool) {
	return int(r.Session - 1), r.Session > 0 && r.Session <= SessionID(n)
}

// A session is the state of one transactor. It remembers the result of its last transaction, even a
// refusal, so that a repeated request gets the same one.
type session struct {
	id          SessionID
	nonce       uint64
	group, name string
	fenced      bool
	sequence    uint64
	status      Status
	used        copystate.Mark // log position of the opening or the last transaction
}

type queue struct {
	items []copystate.Item // in commit order; not empty
	size  int
}

// after returns the index of the first item committed after log position m.
func (q *queue) after(m copystate.Mark) int {
	return sort.Search(len(q.items), func(i int) bool { return q.items[i].Mark.Compare(m) > 0 })
}

// State holds the transactions of one coordinator partition.
type State struct {
	// channel identifies the relay streams, and is the first session's nonce. A lost partition is
	// replaced by an empty one whose positions start over, so it must not continue the old streams.
	channel         uint64
	opened          SessionID
	last, discarded copystate.Mark
	sessions        []session // by rising id
	queues          map[ext.Partition]*queue
	size            int
}

// Size returns what items count against the limits. It bounds their encoding.
func Size(items ...copystate.Item) (n int) {
	for i := range items {
		n += len(items[i].Batch) + itemOverhead
	}
	return n
}

// Holds implements ext.Machine.
func (s *State) Holds() []ext.Hold { return nil }

// Apply implements ext.Machine. The result is a Response.
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	r, err := DecodeRequest(command)
	if err != nil {
		return Response{}, err
	}

	at := copystate.Mark{Epoch: ext.EpochOf(e.Term), Sequence: uint64(e.Index)}
	switch r.Op {
	case OpOpen:
		return s.open(at, &r), nil
	case OpCommit, OpDecline:
		groups, _ := e.Groups.(*groupstate.State)
		return s.decide(at, &r, groups), nil
	case OpClose:
		s.sessions = slices.DeleteFunc(s.sessions, func(o session) bool { return o.id == r.Session })
	case OpSettle:
		s.settle(&r)
	default:
		err = errMalformed
	}
	return Response{}, err
}

func (s *State) open(at copystate.Mark, r *Request) Response {
	var holder *session
	for i := range s.sessions {
		o := &s.sessions[i]
		if o.nonce == r.Nonce {
			return Response{Session: o.id}
		}
		if r.Name != "" && o.name == r.Name && o.group == r.Group {
			holder = o
		}
	}

	if holder != nil {
		if holder.id > r.Session { // a delayed request must not fence its successor
			return Response{Status: Again, Session: s.opened}
		}
		holder.fenced = true
	}

	if len(s.sessions) >= maxSessions {
		s.evict()
	}

	s.opened++
	if s.opened == 1 {
		s.channel = r.Nonce
	}
	s.sessions = append(s.sessions, session{
		id:     s.opened,
		nonce:  r.Nonce,
		group:  r.Group,
		name:   r.Name,
		status: Forgotten,
		used:   at,
	})
	return Response{Session: s.opened}
}

// evict forgets the oldest fenced session, or else the least recently used.
func (s *State) evict() {
	victim := 0
	for i := 1; i < len(s.sessions) && !s.sessions[victim].fenced; i++ {
		if o := &s.sessions[i]; o.fenced || o.used.Compare(s.sessions[victim].used) < 0 {
			victim = i
		}
	}
	s.sessions = slices.Delete(s.sessions, victim, victim+1)
}

func (s *State) decide(at copystate.Mark, r *Request, groups *groupstate.State) Response {
	i := sort.Search(len(s.sessions), func(i int) bool { return s.sessions[i].id >= r.Session })
	if i == len(s.sessions) || s.sessions[i].id != r.Session || r.Sequence < s.sessions[i].sequence {
		return Response{Status: Forgotten}
	}

	o := &s.sessions[i]
	switch {
	case r.Sequence == o.sequence: // a retry gets the first result
		return Response{Status: o.status, Mark: o.used}
	case o.fenced:
		o.status = Fenced
	case r.Op == OpDecline || !s.Fits(r.Items):
		o.status = Full
	case !groups.Advance(o.group, r.Ranges): // last of the checks, because it moves the offsets if it succeeds
		o.status = Conflict
	default:
		o.status = OK
		s.last = at
		for _, item := range r.Items {
			item.Mark = at
			s.push(item)
		}
	}

	o.sequence = r.Sequence
	o.used = at
	return Response{Status: o.status, Mark: at}
}

func (s *State) push(item copystate.Item) {
	q := s.queues[item.To]
	if q == nil {
		q = new(queue)
		s.queues[item.To] = q
	}
	item.Batch = bytes.Clone(item.Batch)
	q.items = append(q.items, item)
	q.size += Size(item)
	s.size += Size(item)
}

func (s *State) settle(r *Request) {
	if r.Mark.Compare(s.discarded) > 0 {
		s.discarded = r.Mark
	}

	for _, through := range r.Items {
		q := s.queues[through.To]
		if q == nil {
			continue
		}

		n := q.after(through.Mark)
		freed := Size(q.items[:n]...)
		q.items = slices.Delete(q.items, 0, n)
		q.size -= freed
		s.size -= freed
		if len(q.items) == 0 {
			delete(s.queues, through.To)
		}
	}
}

// Fits reports whether there is room for items.
func (s *State) Fits(items []copystate.Item) bool {
	return s.size+Size(items...) <= MaxBacklog && !slices.ContainsFunc(items, func(it copystate.Item) bool {
		q := s.queues[it.To]
		return q != nil && q.size >= TargetBacklog
	})
}

// Backlog returns the Size of all queued items.
func (s *State) Backlog() int { return s.size }

// Backlogs returns each target that has items, with their Size.
func (s *State) Backlogs() iter.Seq2[ext.Partition, int] {
	return func(yield func(ext.Partition, int) bool) {
		for to, q := range s.queues {
			if !yield(to, q.size) {
				return
			}
		}
	}
}

// Channel returns the ID that distinguishes the partition's relay streams.
func (s *State) Channel() uint64 { return s.channel }

// Targets returns each partition that has undelivered items, with the log position of its newest.
func (s *State) Targets() iter.Seq2[ext.Partition, copystate.Mark] {
	return func(yield func(ext.Partition, copystate.Mark) bool) {
		for to, q := range s.queues {
			if !yield(to, q.items[len(q.items)-1].Mark) {
				return
			}
		}
	}
}

// Oldest returns a partition's first undelivered items after a log position: one, or up to
// maxBytes. The caller may keep their batches, but not change them.
func (s *State) Oldest(to ext.Partition, after copystate.Mark, maxBytes int) (items []copystate.Item) {
	if q := s.queues[to]; q != nil {
		for _, item := range q.items[q.after(after):] {
			maxBytes -= len(item.Batch)
			if maxBytes < 0 && len(items) > 0 {
				break
			}
			items = append(items, item)
		}
	}
	return items
}

// Progress returns whether a committed transaction's output is still queued (Again), was delivered
// (OK) or may have been discarded (Discarded). If there are items, only their targets count.
//
// The leader knows of a delivery before the log does. For each target whose output is still queued, Progress
// therefore takes the status from queued, which may also be Stalled.
func (s *State) Progress(m copystate.Mark, queued func(ext.Partition) Status, only ...copystate.Item) Status {
	if s.last.Compare(m) < 0 { // not applied on this replica yet
		return Again
	}

	// Only the highest discarded position is kept, so any transaction up to it may have lost output.
	status := OK
	if m.Compare(s.discarded) <= 0 {
		status = Discarded
	}

	for to, q := range s.queues {
		_, named := slices.BinarySearchFunc(only, to, func(it copystate.Item, to ext.Partition) int { return compareTargets(it.To, to) })
		if len(only) > 0 && !named {
			continue
		}
		if i := q.after(m); i == 0 || q.items[i-1].Mark != m {
			continue
		}

		ofTarget := queued(to)
		if ofTarget == Again {
			return Again
		}
		status = max(status, ofTarget) // Stalled outranks Discarded, which outranks OK
	}
	return status
}
