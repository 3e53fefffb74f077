package fetch

import (
	"context"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A Beginning is where a reader that asked for the oldest record begins in a partition. The zero
// Beginning is unknown.
type Beginning struct {
	At  ext.Position
	End storage.Offset // of the partition

	holder storage.NodeID // has the records below End
	known  bool
}

// Known reports whether the partition has responded.
func (b Beginning) Known() bool { return b.known }

// Limit returns the first offset that a reader which is created now is promised. A complete partition is
// promised whole. In any other, the oldest records are usually about to expire, so only later ones are.
func (b Beginning) Limit() storage.Offset {
	if b.At.Offset == 0 {
		return 0
	}
	return b.End
}

// resolve returns where a reader begins whose position from stands for the oldest record, and the offset
// below which records may expire with only a warning.
func (b Beginning) resolve(from ext.Position) (at ext.Position, limit storage.Offset) {
	limit = b.Limit()
	if stored, ok := from.Limit(); ok {
		limit = min(limit, stored) // the reader was created earlier, and is promised more
	}

	at = b.At
	at.Guard = ext.NoKeys
	at.Offset = min(at.Offset, limit) // if the start has passed the limit, the first read reports the gap
	return at, limit
}

// Begin finds the beginning of a partition. It waits for the partition until ctx ends.
func Begin(ctx context.Context, source tap.Source, t *metastore.Topic, index uint32) (Beginning, error) {
	at, err := ResumeRetrying(ctx, source, ext.Partition{Incarnation: t.Incarnation, Index: index}, ext.Position{})
	if err != nil {
		return Beginning{}, err
	}

	log := source.Open(t, index)
	start, end, err := log.Bounds(ctx)
	if err != nil {
		return Beginning{}, err
	}

	at.Offset = start
	return Beginning{
		At:     at,
		End:    end,
		holder: log.Responder(),
		known:  true,
	}, nil
}
