package local

// rotaMin is the number of replicas up to which every pass of a periodic worker visits them all.
const rotaMin = 256

// A Rota keeps a periodic worker cheap on a node with many replicas. Between full
// passes it visits only those that need frequent attention. The zero value is ready
// to use.
type Rota[T any] struct {
	large  bool
	urgent []T
}

// Pass calls visit for each replica that is due, which may have been closed since the
// last full pass. visit reports whether the next pass must include the replica.
func (r *Rota[T]) Pass(full bool, all func() []T, visit func(T) (urgent bool)) {
	due := r.urgent
	if full || !r.large {
		due = all()
		r.large = len(due) > rotaMin
	}
	r.urgent = nil
	for _, replica := range due {
		if visit(replica) {
			r.urgent = append(r.urgent, replica)
		}
	}
}
