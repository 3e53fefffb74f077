package rsm

import "iter"

// A Preparer is a Machine that reads ahead for the commands that it is about to apply. Prepare must
// not change the state or keep a command. Its error stops the replica.
type Preparer interface {
	Prepare(commands iter.Seq[[]byte]) error
}

// prepare shows the machine the commands that c has just fetched.
func (r *Replica[R]) prepare(c *cursor) error {
	p, ok := r.machine.(Preparer)
	if !ok {
		return nil
	}
	commands := func(yield func([]byte) bool) {
		ahead := cursor{next: c.next, rest: c.rest}
		// applyFetched reports what is malformed.
		for record, _ := ahead.step(); record != nil; record, _ = ahead.step() {
			e, err := decodeEnvelope(record.Key)
			if err == nil && e.kind == kindCommand && !yield(record.Value) {
				return
			}
		}
	}

	r.state.Lock()
	defer r.state.Unlock()
	return r.call("Prepare", func() error { return p.Prepare(commands) })
}
