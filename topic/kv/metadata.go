package kv

import (
	"context"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// A commit with records first reads the metadata, so that it addresses no earlier topic of the same name. Without a local
// copy of the store, a transaction's reads take round trips too, so it reads the metadata beside its function. Whether
// the function will add a record is not known by then, so the store's last transactions decide.

// readAheadRuns is how many runs of functions read the metadata ahead, after one that has added a record.
const readAheadRuns = 16

// A metadataRead is a linearizable read of the metadata. Its fields are valid once done is closed.
type metadataRead struct {
	done         chan struct{}
	began, ended time.Time
	err          error
}

// readMetadataAhead starts a read for a transaction whose function is about to run, or returns nil if that is unlikely to pay.
func (s *Store) readMetadataAhead() *metadataRead {
	if s.readsAhead.Load() <= 0 || s.handle.Local() {
		return nil
	}
	s.readsAhead.Add(-1)

	// Other calls may share the request, so it outlives a transaction that turns out not to need it.
	r := &metadataRead{done: make(chan struct{}), began: time.Now()}
	started := s.handle.Go(func() {
		defer close(r.done)
		r.err = s.meta.Barrier(s.handle.Life())
		r.ended = time.Now()
	})
	if !started {
		return nil
	}
	return r
}

// awaitMetadata returns once this node's metadata are recent enough for a commit with records. ahead may be nil.
func (s *Store) awaitMetadata(ctx context.Context, ahead *metadataRead) error {
	if ahead == nil {
		return s.meta.Barrier(ctx)
	}

	select {
	case <-ahead.done:
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}

	// A slow function may have learned of a topic that was created again while it ran.
	if time.Since(ahead.ended) > ahead.ended.Sub(ahead.began) {
		return s.meta.Barrier(ctx)
	}
	return ahead.err
}
