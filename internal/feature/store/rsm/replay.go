package rsm

import (
	"context"
	"io"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Replay reads a machine's topic without running the machine, as a restore does with a topic that it has staged.
// It calls restore with a snapshot, if there is one, and then apply with each later command. Nothing may write
// to the topic meanwhile, and the machine must use neither terms nor loads.
func Replay(ctx context.Context, source tap.Source, t *metastore.Topic, restore func(io.Reader) error, apply func(command []byte)) error {
	r := reader{logs: [2]tap.Log{source.Open(t, commands), source.Open(t, snapshots)}}
	m, err := r.findSnapshot(ctx, nil, nil)
	if err != nil {
		return err
	}

	var from storage.Offset
	if m != nil {
		from = m.next
		if err := restore(r.readSnapshot(ctx, *m)); err != nil {
			return err
		}
	}

	_, end, err := r.logs[commands].Bounds(ctx)
	if err != nil {
		return err
	}
	for c := r.newCursor(commands, from); c.next < end; {
		record, err := c.read(ctx)
		if err != nil {
			return err
		}
		e, err := decodeEnvelope(record.Key)
		if err != nil {
			return err
		}
		if e.kind == kindCommand {
			apply(record.Value)
		}
	}
	return nil
}
