package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/internal/access/archiving"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Restore creates topics as they were at a point, as [backup.Restore] does, on a member or a client. It
// reads the last full backup before the point and the increments since. Only the History and Number of p
// are used. Its errors are those of [Find] and backup.Restore.
func Restore(ctx context.Context, node *stele.Node, store Store, p Point, cfg backup.RestoreConfig) (backup.Summary, error) {
	chain, err := NewReader(ctx, store, p)
	if err != nil {
		return backup.Summary{}, err
	}
	defer chain.Close()
	return backup.Restore(ctx, node, cfg, chain)
}

// RestoreOnce restores a new cluster from the point that q selects, as [backup.RestoreOnce] does: call it on
// every member at every start, before [Start]. In a cluster that was restored like this, it does not use
// the store. The cluster's own history then replaces the one that it was restored from; see [History].
//
// A query that was left in place never undoes what the restored cluster wrote: after another loss of all
// disks, RestoreOnce returns ErrRollback. For the same reason, a time in the future is ErrNoPoint.
func RestoreOnce(ctx context.Context, node *stele.Node, store Store, q Query, cfg backup.RestoreConfig) error {
	m, err := connect(ctx, node, "archive.RestoreOnce", ext.Version6)
	if err != nil {
		return err
	}
	return backup.RestoreOnce(ctx, node, cfg, func(ctx context.Context) ([]io.Reader, error) {
		if err := m.awaitPast(ctx, q.Before); err != nil {
			return nil, err
		}
		p, err := Find(ctx, store, q)
		if err != nil {
			return nil, err
		}
		if err := m.replace(ctx, store, p, q, len(cfg.Topics) == 0); err != nil {
			return nil, err
		}
		chain, err := open(ctx, store, p)
		if err != nil {
			return nil, err
		}
		return []io.Reader{chain}, nil
	})
}

// replace checks that restoring p is no rollback, and records the history that this cluster's will replace.
// Only a whole restore replaces one.
func (m member) replace(ctx context.Context, store Store, p Point, q Query, whole bool) error {
	all, err := Histories(ctx, store)
	if err != nil {
		return err
	}
	lost := discarded(all, q, p)
	if err := refuseRollback(lost, p, q.Discard); err != nil {
		return err
	}
	if !whole {
		return nil
	}
	parent := p.History
	if len(lost) > 0 {
		parent = lost[len(lost)-1].Name
	}
	_, err = m.update(ctx, func(s *archiving.State) error {
		if s.History == "" {
			s.Parent = parent
		}
		return nil
	})
	return err
}

// NewReader returns the full backup and the increments that restore a point, back to back, in the format of
// package backup. Reads fail once ctx has ended. The caller must close it, and not during a read.
func NewReader(ctx context.Context, store Store, p Point) (io.ReadCloser, error) {
	chain, err := open(ctx, store, p)
	if err != nil {
		return nil, err
	}
	return chain, nil
}

// open returns the backups that restore p.
func open(ctx context.Context, store Store, p Point) (*archiving.Chain, error) {
	c, err := newClient(store, readPatience)
	if err != nil {
		return nil, err
	}
	h, err := c.named(ctx, p.History)
	if err != nil {
		return nil, err
	}
	root, err := h.root(p.Number)
	if err != nil {
		return nil, err
	}
	return c.chain(ctx, h, root, p.Number)
}

// chain returns the full backup of point root, and the increments up to point n.
func (c *client) chain(ctx context.Context, h *inventory, root, n uint64) (*archiving.Chain, error) {
	folderOf := func(n uint64) folder {
		if n == root && h.bases[n] != nil {
			return basesOf(h.history)
		}
		return pointsOf(h.history)
	}
	last, err := c.manifest(ctx, folderOf(n), n)
	if err != nil {
		return nil, err
	}
	all := func(yield func([]byte, error) bool) {
		for m, err := range prefetch(ctx, n-root+1, manifestsAtOnce, func(ctx context.Context, i uint64) (*manifest, error) {
			return c.manifest(ctx, folderOf(root+i), root+i)
		}) {
			if err != nil {
				yield(nil, err)
				return
			}
			for data, err := range c.content(ctx, folderOf(m.number), m) {
				if !yield(data, err) || err != nil {
					return
				}
			}
		}
	}
	head := func() io.ReadCloser { return newStream(c.content(ctx, folderOf(n), last)) }
	return &archiving.Chain{ReadCloser: newStream(all), Head: head, Cursor: last.Cursor}, nil
}

// Verify reads every point and full backup of a history, and checks their checksums, structure and order. It
// returns the history's first and last point. It needs no cluster. If history is empty, it is chosen as for a
// [Query]. Its errors are those of [Find] and backup.Verify.
func Verify(ctx context.Context, store Store, history string) (first, last Point, err error) {
	c, err := newClient(store, readPatience)
	if err != nil {
		return first, last, err
	}
	h, err := c.choose(ctx, Query{History: history})
	if err != nil {
		return first, last, err
	}
	points := h.usable()
	for i, n := range points {
		if _, err := h.root(n); err != nil && (i == 0 || points[i-1] != n-1) {
			return first, last, err
		}
		if err := c.verifyFrom(ctx, h, points[i:]); err != nil {
			return first, last, err
		}
	}
	if first, err = c.point(ctx, h.history, points[0]); err == nil {
		last, err = c.point(ctx, h.history, points[len(points)-1])
	}
	return first, last, err
}

// verifyFrom verifies the full backup of the first of the points, if it has one, and the increments up to
// the next point that has one.
func (c *client) verifyFrom(ctx context.Context, h *inventory, points []uint64) error {
	root, n := points[0], points[len(points)-1]
	if !h.isRoot(root) {
		if _, listed := slices.BinarySearch(h.baseNumbers, root); !listed {
			return nil
		}
		if m, err := c.manifest(ctx, basesOf(h.history), root); err != nil || m.abandoned() {
			return err
		}
		return fmt.Errorf("%w: the store lacks parts of %s", backup.ErrChain, basesOf(h.history).manifest(root))
	}
	if i := slices.IndexFunc(points[1:], h.isRoot); i >= 0 {
		n = points[1+i]
	}
	chain, err := c.chain(ctx, h, root, n)
	if err == nil {
		defer chain.Close()
		_, err = backup.Verify(chain)
	}
	if err != nil {
		return fmt.Errorf("archive: points %d to %d of history %s: %w", root, n, h.history, err)
	}
	return nil
}

// Records yields the records of a topic up to a point, in the order of each partition, and stops after an
// error. It needs no cluster. It begins with the last full backup before the point, so it includes the records
// that were deleted or superseded since then. The caller owns the records. Errors are those of [Verify], and
// stele.ErrTopicNotFound if the point lacks the topic.
func Records(ctx context.Context, store Store, p Point, topic string) iter.Seq2[stele.TopicRecord, error] {
	return func(yield func(stele.TopicRecord, error) bool) {
		chain, err := open(ctx, store, p)
		if err != nil {
			yield(stele.TopicRecord{}, err)
			return
		}
		defer chain.Close()
		var records batch.Records
		next, errStopped := map[uint32]storage.Offset{}, errors.New("stopped")
		err = backup.Internals().Scan(chain, topic, func(partition uint32, data []byte) (err error) {
			for len(data) > 0 && records.Err() == nil {
				var b batch.Batch
				if b, data, err = batch.Read(data); err != nil {
					return err
				}
				for records.Reset(b); records.Next(); {
					if at := records.Offset(); at >= next[partition] {
						next[partition] = at + 1
						if !yield(stele.TopicRecord{Record: clone(*records.Record()), Topic: topic, Partition: partition, Offset: at}, nil) {
							return errStopped
						}
					}
				}
			}
			return records.Err()
		})
		if err != nil && !errors.Is(err, errStopped) {
			yield(stele.TopicRecord{}, err)
		}
	}
}

func clone(r stele.Record) stele.Record {
	r.Key, r.Value, r.Headers = bytes.Clone(r.Key), bytes.Clone(r.Value), slices.Clone(r.Headers)
	for i := range r.Headers {
		r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
	}
	return r
}
