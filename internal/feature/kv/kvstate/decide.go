package kvstate

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
)

// An op of cluster version 13 has its argument in Op.Value, and its effect depends on more than its key's version.
// A further kind needs an Action, a case in checkArguments, a step in decide, and a case in change.write.

// ofVersion13 reports whether an op needs cluster version 13.
func ofVersion13(op Op) bool { return op.Action > ActionExpire }

// Writes reports whether op may change the value of its key.
func (op *Op) Writes() bool {
	return op.Action == ActionPut || op.Action == ActionDelete || op.Action == ActionAdd
}

// DependsOnKey reports whether the effect of op depends on the existence of its key.
func (op *Op) DependsOnKey() bool { return op.Conditional || op.Action == ActionAdd }

// checkArguments fails d unless the ops of cluster version 13 are well-formed.
func checkArguments(d *codec.Decoder, c Command) {
	listed := 0
	for i, op := range c.Ops {
		var err error
		switch op.Action {
		case ActionCheck, ActionPut, ActionDelete:
			continue
		case ActionAdd:
			_, err = DecodeAddition(op.Value)
		case ActionMark:
			_, err = decodeMarks(op)
		case ActionCheckRange:
			var r Range
			r, err = decodeRange(op.Value)
			if listed += r.count; listed > MaxOps || op.Conditional {
				err = errMalformed
			}
		default:
			err = errMalformed
		}

		if err != nil || c.Type != CommandCommit {
			d.Failf("op %d", i)
		}
	}
}

// decide returns the response to a commit whose versions are cached. With StatusOK, the value of each op is then
// the one to store. It writes nothing.
func (s *store) decide(ops []Op) (Response, error) {
	if s.comesTooLate(ops) {
		return Response{Status: StatusMalformed}, nil // the only refusal after which release 0.14.0 does not try again
	}
	if !slices.ContainsFunc(ops, ofVersion13) {
		return s.check(nil, ops) // it saves the hand-over to the database's goroutine
	}

	return pebblestore.Update(s.DB, func(b *pebblestore.Batch) (Response, error) {
		// Marks come first, because the first commit of a job can make the conditions of its second fail.
		if r, err := resolveMarks(b, ops); err != nil || r.Status != StatusOK {
			return r, err
		}

		// Conditions precede additions, so that a transaction with outdated reads is repeated and not refused.
		if r, err := s.check(b, ops); err != nil || r.Status != StatusOK {
			return r, err
		}
		return resolveAdditions(b, ops)
	})
}

// check evaluates the conditions of ops, in order. Only ranges need b.
func (s *store) check(b *pebblestore.Batch, ops []Op) (Response, error) {
	for i, op := range ops {
		if op.Action == ActionCheckRange {
			if holds, err := rangeHolds(b, op); err != nil || !holds {
				return Response{Status: StatusConflict, Index: i}, err
			}
		}
		if revision := s.versions.byKey[op.Key].revision; op.Conditional && revision != op.Revision {
			return Response{Status: StatusConflict, Revision: revision, Index: i}, nil
		}
	}
	return Response{}, nil
}

// noteVersion records that the store has applied an op of cluster version 13. An older release would skip its
// command, so it must not restore a backup of the store.
func (s *store) noteVersion(w pebblestore.Writer, ops []Op) {
	if !s.usesVersion13.Load() && slices.ContainsFunc(ops, ofVersion13) {
		s.usesVersion13.Store(true)
		w.Set([]byte{tableVersion}, []byte{13})
	}
}

// Needs returns, for the response to a RequestRevision, the cluster version that the store's commands have needed,
// or 0 if that is below 12.
func (r Response) Needs() uint64 {
	switch {
	case len(r.Items) > 0:
		return 13
	case r.Index == 1:
		return 12
	}
	return 0
}
