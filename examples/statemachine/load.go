package main

import (
	"context"
	"errors"
	"io"

	"github.com/stelelog/stele/topic/state"
)

// load brings the balances of the old system into the machine. Every node can call it at every
// start: only one call ever takes effect.
func (b *branch) load(ctx context.Context, oldSnapshot io.Reader) error {
	err := b.replica.Load(ctx, func() (io.WriterTo, error) {
		// Decoding it here keeps a corrupt snapshot from reaching the other nodes.
		old := Bank{}
		if err := old.Restore(oldSnapshot); err != nil {
			return nil, err
		}
		return old.Snapshot()
	})
	if errors.Is(err, state.ErrLoaded) {
		return nil
	}
	return err
}
