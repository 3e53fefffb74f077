package archive

import (
	"context"
	"io"
	"sort"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/feature/backup/archiving"
)

// A chainSpan names the full backup of point root, and the increments up to point last.
type chainSpan struct {
	h          *inventory
	root, last uint64
}

func (s chainSpan) folderOf(n uint64) folder {
	if n == s.root && s.h.bases[n] != nil {
		return basesOf(s.h.history)
	}
	return pointsOf(s.h.history)
}

// chain returns the backups of a span.
func (c *client) chain(ctx context.Context, s chainSpan) (*archiving.Chain, error) {
	chain, err := c.chainHead(ctx, s)
	if err != nil {
		return nil, err
	}
	chain.ReadCloser = c.readSpan(ctx, s, func(*manifest) {})
	return chain, nil
}

// archived returns the source of the topics that are deleted before the base of point n has copied them.
func (c *client) archived(history string, n uint64) archiving.Archived {
	return func(ctx context.Context, needed func(cursor string) bool) (*archiving.Chain, error) {
		h, err := c.inventory(ctx, history)
		if err != nil {
			return nil, err
		}

		// Unlike h.root, this allows for missing points, because a damaged archive needs its base most.
		root := uint64(1)
		for base := range h.bases {
			if base <= n {
				root = max(root, base)
			}
		}

		// A young topic needs only the last points.
		skipped := sort.Search(int(n-root), func(i int) bool {
			m, err := c.manifest(ctx, pointsOf(history), root+uint64(i))
			return err == nil && needed(m.Cursor)
		})
		return c.chain(ctx, chainSpan{h, root + uint64(skipped), n})
	}
}

// chainToRestore is like chain, but the result knows its size, and its stream waits out an outage of the store.
func (c *client) chainToRestore(ctx context.Context, s chainSpan) (*archiving.Chain, error) {
	chain, err := c.chainHead(ctx, s)
	if err != nil {
		return nil, err
	}

	var outage atomic.Pointer[error]
	outage.Store(new(error))
	patient := c.patient(func(_ time.Time, err error) { outage.Store(&err) })
	patient.patience = archiving.RestorePatience

	size := c.impatient().estimateSize(ctx, s)
	chain.ReadCloser = patient.readSpan(ctx, s, size.correct)
	chain.Size = size.total.Load
	chain.Outage = func() error { return *outage.Load() }
	return chain, nil
}

// chainHead returns a chain that has only its Head and Cursor.
func (c *client) chainHead(ctx context.Context, s chainSpan) (*archiving.Chain, error) {
	last, err := c.manifest(ctx, s.folderOf(s.last), s.last)
	if err != nil {
		return nil, err
	}
	head := func() io.ReadCloser { return newStream(c.content(ctx, s.folderOf(s.last), last)) }
	return &archiving.Chain{Head: head, Cursor: last.Cursor}, nil
}

// readSpan streams the backups of a span, and reads ahead across them. It calls reached before each one.
func (c *client) readSpan(ctx context.Context, s chainSpan, reached func(*manifest)) io.ReadCloser {
	manifests := prefetch(ctx, s.last-s.root+1, manifestsAtOnce, func(ctx context.Context, i uint64) (*manifest, error) {
		return c.manifest(ctx, s.folderOf(s.root+i), s.root+i)
	})

	return newStream(readAhead(ctx, bytesAtOnce, func(yield func(read[[]byte]) bool) {
		for m, err := range manifests {
			if err != nil { // it takes its turn after the earlier backups
				yield(read[[]byte]{get: func(context.Context) ([]byte, error) { return nil, err }})
				return
			}

			reached(m)
			for piece := range c.pieces(s.folderOf(m.number), m) {
				if !yield(piece) {
					return
				}
			}
		}
	}))
}

// sizeSamples bounds the increments from which a span's size is estimated. A manifest includes the data of a small
// increment, so reading all of them first could double the traffic of a restore.
const sizeSamples = 31

// A sizeEstimate is the size of a span in bytes. It is exact once all its manifests have been read.
type sizeEstimate struct {
	root    uint64
	stride  uint64  // the number of increments that one sample stands for
	samples []int64 // the sizes of the full backup, and of the last increment of each stride
	total   atomic.Int64
}

func (c *client) estimateSize(ctx context.Context, s chainSpan) *sizeEstimate {
	e := &sizeEstimate{root: s.root, stride: (s.last-s.root)/sizeSamples + 1}
	e.samples = make([]int64, e.sampleOf(s.last)+1)

	for m, err := range prefetch(ctx, uint64(len(e.samples)), manifestsAtOnce, func(ctx context.Context, i uint64) (*manifest, error) {
		n := min(s.root+i*e.stride, s.last)
		return c.manifest(ctx, s.folderOf(n), n)
	}) {
		if err == nil { // the restore reports an error when it reads that manifest
			e.samples[e.sampleOf(m.number)] = m.Bytes
		}
	}

	for n := s.root; n <= s.last; n++ {
		e.total.Add(e.samples[e.sampleOf(n)])
	}
	return e
}

// sampleOf returns the index of the sample that stands for point n.
func (e *sizeEstimate) sampleOf(n uint64) uint64 { return (n - e.root + e.stride - 1) / e.stride }

// correct replaces the estimated size of a backup with the true one.
func (e *sizeEstimate) correct(m *manifest) { e.total.Add(m.Bytes - e.samples[e.sampleOf(m.number)]) }
