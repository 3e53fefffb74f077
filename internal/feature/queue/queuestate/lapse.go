package queuestate

// A job that kills its process makes the leases of all running jobs run out, or lapse. They then return
// together, and would use up their attempts together. The state therefore remembers each lapse, and a
// worker runs the last attempt after a lapse apart from the other jobs that have had one.
//
// The worker cannot keep such jobs from being leased to it meanwhile. That lease is therefore tentative: it
// counts as an attempt only once the worker has extended it, which it does before it calls the handler.

// Cautious, as the Wait of a Lease, says that the workers follow the Cautions of the result.
const Cautious Millis = 1

// A Caution tells a worker how to run a leased record. The values are on the wire.
type Caution uint8

// The cautions.
const (
	NoCaution Caution = 0
	Suspect   Caution = 1 // its previous lease lapsed
	RunAlone  Caution = 2 // likewise, and this is its last attempt; the lease is tentative
)

// LapseCause is the error of an attempt whose lease has lapsed.
const LapseCause = "the lease expired without a result, as when the job crashes its process or its worker hangs or is cut off"

// caution returns the Caution for a record that has just been leased after a lapse.
func (q *Queue) caution(r *record) Caution {
	if q.exhausted(r) {
		return RunAlone
	}
	return Suspect
}

// lapse ends the lease of q.records[i], which has run out.
func (s *step) lapse(q *Queue, i int) {
	r := &q.records[i]
	switch {
	case r.tentative: // no handler has seen it
		r.attempts = max(r.attempts, 1) - 1
		q.set(i, ready)
	case q.exhausted(r) && s.format >= V4:
		s.fail(q, i, false, LapseCause)
	default:
		s.retry(q, i, 0, "")
		r.expired = r.status == ready && s.format >= V2
		r.lapsed = s.format >= V4
	}
}

// HasLapse reports whether a lease has run out by a time.
func (s *State) HasLapse(now Millis) bool {
	for _, q := range s.Queues {
		for i := 0; q.due <= now && i < len(q.records); i++ {
			if r := &q.records[i]; r.status == leased && r.due <= now {
				return true
			}
		}
	}
	return false
}
