package queuestate

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// The methods in this file edit a private copy of a State, for a backup or a restore.

// Issued reports whether s, as of a term, had issued a token.
func (s *State) Issued(t Token, term storage.Term) bool {
	return t.Compare(Token{Epoch: ext.EpochOf(term), Sequence: s.issued}) <= 0
}

// ConfirmDelivered drops the failed records up to last, which the dead-letter topic has received.
// channel selects the queue by its Definition.Channel.
func (s *State) ConfirmDelivered(channel uint64, last Token) {
	for _, q := range s.Queues {
		if uint64(q.Channel) == channel {
			q.DeadLettered += q.dropFailed(func(f Failure) bool { return f.Mark.Compare(last) <= 0 })
		}
	}
}

// Follow copies the queue definitions of catalog, the state of partition 0, into s, the state
// of another partition, whose log begins at start.
func (s *State) Follow(catalog *State, partition uint32, start storage.Offset, e ext.Entry) {
	s.Format = max(s.Format, catalog.Format, V2)
	s.Revision = Token{}
	// sync cannot fail for a valid catalog.
	_ = (&step{State: s, format: V2, entry: e, start: start}).sync(catalog.Revision, catalog.Catalog(int(partition)))
}

// Restore prepares s for a partition of a new topic in a recovery epoch. Tokens are issued anew, so
// states with the same queues get the same queue IDs and revision. Leases end without costing an
// attempt.
func (s *State) Restore(epoch uint32, rename func(topic string) string) {
	s.Format = max(s.Format, V2)
	s.issued = 0
	issue := func() Token {
		s.issued++
		return Token{Epoch: epoch, Sequence: s.issued}
	}

	for _, q := range s.Queues {
		s.Revision = issue()
		q.ID = s.Revision
		q.Generation = s.Revision
		q.Starts = nil
		q.Restored = true
		q.DeadLetter = rename(q.DeadLetter)
		q.formerDeadLetter = rename(q.formerDeadLetter)
	}

	// Failures get their tokens after all queues, so that the queue IDs do not depend on a partition's failures.
	for _, q := range s.Queues {
		for i := range q.Failed {
			q.Failed[i].Mark = issue()
		}
		for i := range q.records {
			r := &q.records[i]
			r.lease = Token{}
			r.expired = false
			r.tentative = false
			if r.status == leased {
				r.status = ready
				r.attempts = max(r.attempts, 1) - 1
			}
		}
		q.index()
	}
}
