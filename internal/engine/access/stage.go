package access

import (
	"context"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// MaxLoadOffset bounds the offsets that can be loaded, and so the number of entries that fill one gap.
const MaxLoadOffset storage.Offset = 1 << 48

// A Loader fills hidden topics that are being restored; see [metastore.Store.StageTopic]. It is
// safe for concurrent use.
type Loader interface {
	// Load durably appends a chunk to a partition that ends at c.From.
	Load(ctx context.Context, p ext.Partition, c Chunk) error
	// Trim deletes the records below an offset. A partition that is not compacted must be trimmed
	// past its last gap in the offsets before it is published.
	Trim(ctx context.Context, p ext.Partition, before storage.Offset) error
	// Roll starts a segment, and reports whether it did. With ifDue, it does so only if the commands
	// of a state machine are due for erasure.
	Roll(ctx context.Context, p ext.Partition, ifDue bool) (bool, error)
	// Import durably sets the state of a partition's queues or attachments, unless it has
	// one. Its server starts after the topic is published.
	Import(ctx context.Context, p ext.Partition, id ext.ID, state ext.Machine) error
	// Discard deletes a topic unless it has been published.
	Discard(ctx context.Context, i storage.Incarnation) error
}

// A Chunk is the content of the offsets in [From, To). Offsets outside its batches are gaps
// (holes). A compacted partition must not end with a gap.
type Chunk struct {
	From, To storage.Offset
	Batches  []byte // of any topic, with base offsets and append times
}
