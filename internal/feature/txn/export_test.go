package txn

import (
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
)

// MaxMembers bounds the transactions of one commit.
const MaxMembers = maxMembers

// A Place is where a transaction was committed.
type Place struct {
	Home    ext.Partition
	Session txnstate.SessionID
	Index   uint64 // of the log entry
}

func (tx *Tx) Place() Place {
	return Place{tx.attempt.by.home, tx.attempt.by.session, tx.attempt.mark.Sequence}
}

// HoldOffers keeps a pool's small transactions queued until release is called.
func HoldOffers(of *Pool) (release func()) {
	tries := of.tries
	for range maxTries {
		tries <- struct{}{}
	}
	return func() {
		for range maxTries {
			tries.release()
		}
	}
}

// AssumeLoad makes a pool's next commits wait for their predecessors as long as on a busy node.
func AssumeLoad(of *Pool) {
	w := &of.shareWait
	w.mu.Lock()
	defer w.mu.Unlock()
	w.variation = maxShareWait
}

// MostSessions returns the most sessions that an idle pool keeps open at one coordinator.
func MostSessions(of *Pool) (most int) {
	s := &of.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range s.homes {
		most = max(most, len(h.idle))
	}
	return most
}
