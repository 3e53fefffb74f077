package queuestate

// A job that kills its process makes the leases of all running jobs run out, or lapse. They then return
// together, and would use up their attempts together. The state therefore remembers each lapse, and a
// worker runs the last attempt after two lapses apart from the other jobs that have had one.
//
// The worker cannot keep such jobs from being leased to it meanwhile. That lease is therefore tentative: it
// counts as an attempt only once the worker has extended it, which it does before it calls the handler.
//
// Most crashes are not caused by a job, so a last attempt after a single lapse runs beside the others. Its lease
// is excused: if it lapses too, it does not count, and the attempt is repeated alone. Before format V5, a single
// lapse makes a last attempt run alone.

// Cautious, as the Wait of a Lease, says that the workers follow the Cautions of the result.
const Cautious Millis = 1

// A Caution tells a worker how to run a leased record. The values are on the wire.
type Caution uint8

// The cautions.
const (
	NoCaution Caution = 0
	Suspect   Caution = 1 // its previous lease lapsed
	RunAlone  Caution = 2 // its last two leases lapsed, and this is its last attempt; the lease is tentative
)

// LapseCause is the error of an attempt whose lease has lapsed.
const LapseCause = "the lease expired without a result, as when the job crashes its process or its worker hangs or is cut off"

// caution sets the terms of a lease that a cautious worker has just got after a lapse, and returns its Caution.
func (s *step) caution(q *Queue, r *record) Caution {
	switch {
	case !q.exhausted(r):
		return Suspect
	case s.format >= V5 && !r.relapsed:
		r.excused = true
		return Suspect
	}

	r.tentative = true
	return RunAlone
}

// lapse ends the lease of q.records[i], which has run out.
func (s *step) lapse(q *Queue, i int) {
	r := &q.records[i]
	switch {
	case r.tentative: // no handler has seen it
		r.attempts = max(r.attempts, 1) - 1
		q.set(i, ready)
	case r.excused:
		r.attempts = max(r.attempts, 1) - 1
		r.relapsed = true
		q.set(i, ready)
		r.expired = true
	case q.exhausted(r) && s.format >= V4:
		s.fail(q, i, false, LapseCause)
	default:
		s.retry(q, i, 0, "")
		r.expired = r.status == ready && s.format >= V2
		r.relapsed = r.lapsed && s.format >= V5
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
