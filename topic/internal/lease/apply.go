package lease

import (
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
)

// A Command is one log entry.
type Command struct {
	Now   Millis
	Start storage.Offset // records below it were removed
	Ops   []Op
}

// A Kind selects an operation. The values are on disk.
type Kind uint8

// The operations, with the fields that they use besides Queue.
const (
	Lease   Kind = 1 // Items, without leases
	Ack     Kind = 2 // Items
	Nack    Kind = 3 // Items, Wait
	Extend  Kind = 4 // Items, Wait
	Reject  Kind = 5 // Items
	Release Kind = 6 // Items; takes the attempt back
	Confirm Kind = 7 // Token: the last failure that was relayed
	Create  Kind = 8 // one Definition: Settings, Starts
	Replay  Kind = 9 // one Definition: Starts
	Delete  Kind = 10
	Sync    Kind = 11 // Token: the revision; Definitions
)

// An Op is one operation of a command.
type Op struct {
	Kind        Kind
	Queue       Token
	Token       Token
	Wait        Millis
	Items       []Item
	Definitions []Definition
}

// An Item identifies one delivery of a record.
type Item struct {
	Offset storage.Offset
	Lease  Token
}

// The verdicts on a receipt. The values are on the wire.
const (
	Valid   byte = 0
	Stale   byte = 1 // the lease has ended, and the record will be or was leased again
	Failing byte = 2 // the record is on its way to the dead-letter topic
	Gone    byte = 3 // the record is settled
)

// A Result is the value of Apply.
type Result struct {
	Totals
	Leased, Expired uint64
	Ops             []OpResult
}

// An OpResult is the result of one Op.
type OpResult struct {
	Err      error
	Token    Token    // the new lease, or the ID of the created queue
	Attempts []uint32 // per item of a Lease; 0 if it was not leased
	Verdicts []byte   // per receipt
}

// A step is the application of one command.
type step struct {
	*State
	entry  ext.Entry
	result Result
}

// Apply implements ext.Machine. Its value is a Result.
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	c, err := decodeCommand(command)
	if err != nil {
		return nil, err
	}
	s.Now = max(s.Now, c.Now)
	st := step{State: s, entry: e, result: Result{Ops: make([]OpResult, len(c.Ops))}}
	for _, q := range s.Queues {
		st.expire(q)
		st.remove(q, min(c.Start, e.Next))
	}
	for i, op := range c.Ops {
		st.result.Ops[i] = st.apply(op)
	}
	for _, q := range s.Queues {
		if q.dirty {
			q.tidy()
		}
	}
	return st.result, nil
}

func (s *step) issue() Token {
	s.issued++
	return Token{Epoch: ext.EpochOf(s.entry.Term), Sequence: s.issued}
}

func (s *step) apply(op Op) (r OpResult) {
	switch {
	case op.Kind == Sync:
		return OpResult{Err: s.sync(op.Token, op.Definitions)}
	case (op.Kind == Create || op.Kind == Replay) && len(op.Definitions) != 1:
		return OpResult{Err: ErrMalformed}
	case op.Kind == Create:
		r.Token, r.Err = s.create(op.Definitions[0])
		return r
	}
	q, err := s.Queue(op.Queue)
	if err != nil {
		return OpResult{Err: err}
	}
	q.dirty = true
	switch op.Kind {
	case Lease:
		return s.lease(q, op.Items)
	case Ack, Nack, Extend, Reject, Release:
		r.Verdicts = make([]byte, len(op.Items))
		for i, item := range op.Items {
			r.Verdicts[i] = s.settle(q, op.Kind, op.Wait, item)
		}
	case Confirm:
		n := q.dropFailed(func(f Failure) bool { return f.Mark.Compare(op.Token) <= 0 })
		q.DeadLettered += n
		s.result.DeadLettered += n
	case Replay:
		s.Revision = s.issue()
		q.Generation, q.Starts = s.Revision, op.Definitions[0].Starts
		s.restart(q)
	case Delete:
		s.Revision = s.issue()
		s.Queues = slices.DeleteFunc(s.Queues, func(other *Queue) bool { return other == q })
	default:
		r.Err = ErrMalformed
	}
	return r
}

func (q *Queue) find(offset storage.Offset) *record {
	i := sort.Search(len(q.records), func(i int) bool { return q.records[i].offset >= offset })
	if i == len(q.records) || q.records[i].offset != offset || q.records[i].status == settled {
		return nil
	}
	return &q.records[i]
}

func (q *Queue) dropFailed(drop func(Failure) bool) uint64 {
	before := len(q.Failed)
	if q.Failed = slices.DeleteFunc(q.Failed, drop); len(q.Failed) == 0 {
		q.Failed = nil
	}
	return uint64(before - len(q.Failed))
}

func (s *step) lease(q *Queue, items []Item) OpResult {
	result := OpResult{Token: s.issue(), Attempts: make([]uint32, len(items))}
	for i, item := range items {
		var r *record
		if item.Offset == q.next && q.next < s.entry.Next && q.room() > 0 {
			q.records = append(q.records, record{offset: q.next})
			q.next++
			r = &q.records[len(q.records)-1]
		} else if r = q.find(item.Offset); r == nil || r.status != ready {
			continue
		}
		r.status, r.lease, r.due = leased, result.Token, s.Now+q.Visibility
		r.attempts = min(r.attempts+1, math.MaxInt32)
		result.Attempts[i] = r.attempts
		s.result.Leased++
	}
	return result
}

func (s *step) settle(q *Queue, kind Kind, wait Millis, item Item) byte {
	r := q.find(item.Offset)
	switch {
	case r == nil && slices.ContainsFunc(q.Failed, func(f Failure) bool { return f.Offset == item.Offset }):
		return Failing
	case r == nil && item.Offset < q.next:
		return Gone
	case r == nil || r.status != leased || r.lease != item.Lease:
		return Stale
	}
	switch kind {
	case Ack:
		r.status = settled
		q.Acked++
		s.result.Acked++
	case Nack:
		s.retry(q, r, wait)
	case Extend:
		r.due = max(r.due, s.Now+wait)
	case Reject:
		s.fail(q, r, true)
	case Release:
		r.status = ready
		r.attempts--
	}
	return Valid
}

func (s *step) retry(q *Queue, r *record, wait Millis) {
	switch {
	case q.MaxAttempts > 0 && r.attempts >= q.MaxAttempts:
		s.fail(q, r, false)
	case wait == 0:
		r.status = ready
	default:
		r.status, r.due = delayed, s.Now+wait
	}
}

func (s *step) fail(q *Queue, r *record, rejected bool) {
	r.status = settled
	q.Failed = append(q.Failed, Failure{Offset: r.offset, Mark: s.issue(), Attempts: r.attempts, Rejected: rejected})
}

func (s *step) expire(q *Queue) {
	if q.due > s.Now {
		return
	}
	for i := range q.records {
		switch r := &q.records[i]; {
		case r.due > s.Now:
		case r.status == delayed:
			r.status = ready
		case r.status == leased:
			s.result.Expired++
			s.retry(q, r, 0)
		}
	}
	q.tidy()
}

// remove settles the records below start, except those that a worker may still ack.
func (s *step) remove(q *Queue, start storage.Offset) {
	if !q.lost(start) {
		return
	}
	n := q.dropFailed(func(f Failure) bool { return f.Offset < start }) + uint64(max(start-q.next, 0))
	q.next = max(q.next, start)
	for i := range q.records {
		if r := &q.records[i]; r.offset < start && r.status != leased {
			r.status = settled
			n++
		}
	}
	q.Removed += n
	s.result.Removed += n
	q.tidy()
}
