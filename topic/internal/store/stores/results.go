package stores

import (
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/store/rsm"
)

const (
	// maxResultBytes bounds the results that a replica remembers: about 200,000 small ones.
	maxResultBytes = 12 << 20
	// resultSeconds is how long a result is remembered, by the log's time.
	resultSeconds = 120
	// resultOverhead is the size of a result beside its data.
	resultOverhead = 48
)

type result struct {
	offset storage.Offset
	second int64
	data   []byte
}

// A recorder adapts a Store to an rsm.Machine. It remembers the latest results, so that any replica
// can answer a proposer.
type recorder struct {
	Store

	mu      sync.Mutex
	results []result // by offset
	bytes   int
}

func (r *recorder) Apply(e rsm.Entry) (struct{}, error) {
	data, err := r.Store.Apply(e)
	if err != nil {
		return struct{}{}, rsm.Fail(err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	now := e.Time.Unix()
	for len(r.results) > 0 && (r.bytes > maxResultBytes || r.results[0].second < now-resultSeconds) {
		r.bytes -= len(r.results[0].data) + resultOverhead
		r.results[0], r.results = result{}, r.results[1:]
	}
	r.results, r.bytes = append(r.results, result{e.Offset, now, data}), r.bytes+len(data)+resultOverhead
	return struct{}{}, nil
}

// Describe implements rsm.Describer if the store does.
func (r *recorder) Describe(m *status.Machine) {
	if d, ok := r.Store.(rsm.Describer); ok {
		d.Describe(m)
	}
}

// result returns the result of the command at an offset that has been applied.
func (r *recorder) result(offset storage.Offset) ([]byte, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i, ok := slices.BinarySearchFunc(r.results, offset, func(r result, o storage.Offset) int { return int(min(max(r.offset-o, -1), 1)) })
	if !ok {
		return nil, false
	}
	return r.results[i].data, true
}
