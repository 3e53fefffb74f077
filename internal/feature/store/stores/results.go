package stores

import (
	"iter"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
)

const (
	// maxResultBytes bounds the results that one store remembers: about 200,000 small ones.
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
	budget *resultBudget
	bytes  atomic.Int64 // changed under mu
	newest atomic.Int64 // the second of the last result

	restored atomic.Uint64 // bytes read from snapshots

	mu      sync.Mutex
	results []result // by offset
}

// A resultBudget bounds the results of all stores of a node. It is safe for concurrent use.
type resultBudget struct {
	limit int64
	bytes atomic.Int64

	mu        sync.Mutex // before that of a recorder
	recorders []*recorder
}

func newResultBudget(limit int64) *resultBudget {
	return &resultBudget{limit: max(limit, maxResultBytes/4*5)}
}

func (b *resultBudget) newRecorder(store Store) *recorder {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := &recorder{Store: store, budget: b}
	b.recorders = append(b.recorders, r)
	return r
}

// forget is called when r applies no more commands.
func (b *resultBudget) forget(r *recorder) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.recorders = slices.DeleteFunc(b.recorders, func(other *recorder) bool { return other == r })
	b.bytes.Add(-r.bytes.Load())
}

// enforce drops results while there are too many: first those of stores that have been idle for
// as long as results are remembered, and then the oldest of the store that has most.
func (b *resultBudget) enforce(now int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for b.bytes.Load() > b.limit {
		largest := b.recorders[0]
		for _, r := range b.recorders {
			if r.bytes.Load() > 0 && r.newest.Load() < now-resultSeconds {
				r.shrink(0)
			}
			if r.bytes.Load() > largest.bytes.Load() {
				largest = r
			}
		}
		if b.bytes.Load() > b.limit {
			largest.shrink(largest.bytes.Load() / 4 * 3)
		}
	}
}

// shrink drops the oldest results until at most the given bytes are left, and frees their memory.
func (r *recorder) shrink(bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropLocked(bytes, math.MinInt64)
	r.results = append([]result(nil), r.results...)
}

// dropLocked drops the oldest results until at most the given bytes are left, and none from before
// a second.
func (r *recorder) dropLocked(bytes, before int64) {
	for len(r.results) > 0 && (r.bytes.Load() > bytes || r.results[0].second < before) {
		r.countLocked(-len(r.results[0].data) - resultOverhead)
		r.results[0] = result{}
		r.results = r.results[1:]
	}
}

func (r *recorder) countLocked(bytes int) {
	r.bytes.Add(int64(bytes))
	r.budget.bytes.Add(int64(bytes))
}

func (r *recorder) Apply(e rsm.Entry) (struct{}, error) {
	data, err := r.Store.Apply(e)
	if err != nil {
		return struct{}{}, rsm.Fail(err)
	}

	now := e.Time.Unix()
	if r.budget.bytes.Load() > r.budget.limit {
		r.budget.enforce(now)
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.dropLocked(maxResultBytes, now-resultSeconds)
	r.results = append(r.results, result{e.Offset, now, data})
	r.countLocked(len(data) + resultOverhead)
	r.newest.Store(now)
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

// Prepare implements rsm.Preparer if the store does.
func (r *recorder) Prepare(commands iter.Seq[[]byte]) error {
	if p, ok := r.Store.(rsm.Preparer); ok {
		return p.Prepare(commands)
	}
	return nil
}
