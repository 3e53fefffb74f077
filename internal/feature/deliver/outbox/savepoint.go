package outbox

import (
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
)

// A savepoint holds what undoes the additions to a Buffer since Save. A builder only
// appends, so a shallow copy preserves its state.
type savepoint struct {
	set     bool
	size    int
	created []ext.Partition
	changed []savedBatch // oldest first
}

type savedBatch struct {
	batch *batch.Builder
	state batch.Builder
}

// note is called before the batch of a partition is changed, or created if it is nil.
func (s *savepoint) note(to ext.Partition, batch *batch.Builder) {
	switch {
	case !s.set:
	case batch == nil:
		s.created = append(s.created, to)
	case len(s.changed) == 0 || s.changed[len(s.changed)-1].batch != batch:
		s.changed = append(s.changed, savedBatch{batch, *batch})
	}
}

// Save marks the state that Restore returns to.
func (b *Buffer) Save() {
	b.saved = savepoint{set: true, size: b.size, created: b.saved.created[:0], changed: b.saved.changed[:0]}
}

// Restore discards the records added since Save.
func (b *Buffer) Restore() {
	for i := len(b.saved.changed) - 1; i >= 0; i-- {
		*b.saved.changed[i].batch = b.saved.changed[i].state
	}
	for _, to := range b.saved.created {
		delete(b.batches, to)
	}
	b.size = b.saved.size
	b.Save()
}
