package rsm

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/raftlog"
)

// A Term identifies one call of Lead. It has nothing to do with the raft terms of the partitions.
//
// The order of the log alone cannot choose the leader: a candidate that was paused after its election
// would depose its successor. The token alone would allow two leaders if it were issued twice, as by
// a lease set that was created again.
type Term struct {
	token uint64 // orders candidates
	id    uint64 // random
}

// A SupersededError means that a term is not the current one, whose token is Current.
type SupersededError struct{ Token, Current uint64 }

func (e *SupersededError) Error() string {
	return fmt.Sprintf("state: the leader with token %d was deposed by one with token %d", e.Token, e.Current)
}

var errMaybeDeposed = raftlog.Unknown(errors.New("state: this node skipped the command by restoring a snapshot, " +
	"and cannot tell whether it came before the next leader"))

// checkTerm returns a *SupersededError unless t is the current term.
func (p *progress) checkTerm(t Term) error {
	if t != p.term {
		return &SupersededError{t.token, p.term.token}
	}
	return nil
}

// Lead begins a term, unless the current one has a higher token. It returns once the replica has applied
// all earlier entries.
func (r *Replica[R]) Lead(ctx context.Context, token uint64) (Term, error) {
	t := Term{token, r.log.env.Rand()}
	p, err := r.appendControl(ctx, envelope{kind: kindLead, term: t}, nil)
	if err != nil {
		return Term{}, err
	}
	return t, p.checkTerm(t)
}

// ProposeAs is like Propose, but no replica applies the command if the log has a later term before it.
func (r *Replica[R]) ProposeAs(ctx context.Context, t Term, command []byte) (value R, rejected bool, err error) {
	value, rejected, err = r.propose(ctx, envelope{kind: kindFenced, term: t}, command)
	if rejected || !errors.Is(err, ErrResultLost) {
		return value, rejected, err
	}

	// ErrResultLost promises that the command was applied, which is certain only if the term still lasts.
	if p, err := r.awaitProgress(ctx, 0); err != nil || p.term != t {
		return value, false, errMaybeDeposed
	}
	return value, false, ErrResultLost
}

// CheckTerm returns a *SupersededError unless t is the current term. Only a function given to Read may call it.
func (r *Replica[R]) CheckTerm(t Term) error { return r.state.position.checkTerm(t) }
