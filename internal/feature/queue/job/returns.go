package job

import "sync"

// Returns notices when a program gives a job back to its queue while a store's function runs for it. Such a job has not
// been handled, even if the function returns nil. The zero value is ready, and safe for concurrent use.
type Returns struct {
	mu      sync.Mutex
	watched map[Receipt]*watch
}

type watch struct {
	watchers int
	returns  int
}

// Watch begins to watch a job. end must be called once, and reports whether Note was called meanwhile.
func (r *Returns) Watch(job Receipt) (end func() (returned bool)) {
	r.mu.Lock()
	defer r.mu.Unlock()

	w := r.watched[job]
	if w == nil {
		if r.watched == nil {
			r.watched = map[Receipt]*watch{}
		}
		w = new(watch)
		r.watched[job] = w
	}
	w.watchers++
	before := w.returns

	return func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		if w.watchers--; w.watchers == 0 {
			delete(r.watched, job)
		}
		return w.returns > before
	}
}

// Note is called before a job is given back.
func (r *Returns) Note(job Receipt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if w := r.watched[job]; w != nil {
		w.returns++
	}
}
