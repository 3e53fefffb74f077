package rsm

import (
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A load is written like a snapshot: chunks first, and then one entry, which decides it for all replicas.
// Whether it counts depends on the entries before it, so a search for a snapshot passes it by. A replica
// restores it on reaching its entry.

var (
	// errLoadDue interrupts the applying of entries, so that the replica restores its dueLoad.
	errLoadDue = errors.New("state: a load is due")

	errLoadOvertaken = raftlog.Retry(errors.New("state: nothing was loaded, because a snapshot was taken meanwhile"))
)

// loadAt returns the snapshot to restore for the next entry, which is a load, or nil if that does not count.
func (p *progress) loadAt(offset storage.Offset, e envelope, value []byte) (*marker, error) {
	m, err := decodeMarker(value)
	if err != nil {
		return nil, err
	}

	after := *p
	after.advance(offset, e, len(value))
	if !after.noteLoad(m) {
		return nil, nil
	}
	m.progress = after
	return &m, nil
}

// checkEmpty returns why the machine cannot be loaded, or nil.
func (p *progress) checkEmpty() error {
	switch {
	case p.load != 0:
		return ErrLoaded
	case !p.isEmpty():
		return ErrNotEmpty
	}
	return nil
}

// Load makes every replica of an empty machine restore a snapshot, and returns once this one has.
func (r *Replica[R]) Load(ctx context.Context, snapshot func() (io.WriterTo, error)) error {
	return r.untilStop(ctx, func(ctx context.Context) error { return r.load(ctx, snapshot) })
}

func (r *Replica[R]) load(ctx context.Context, snapshot func() (io.WriterTo, error)) error {
	// A program may call Load at every start, long after its old state is gone.
	p, err := r.currentProgress(ctx)
	if err = cmp.Or(err, p.checkEmpty()); err != nil {
		return err
	}

	open := func() (io.WriterTo, error) {
		source, err := snapshot()
		if err == nil { // a node without the old state may repeat Load often
			notify.Wake(r.loadWake)
		}
		return source, err
	}
	m, err := r.log.writeChunks(ctx, progress{}, fullPace, func(w io.Writer) error {
		return r.runSnapshot(func() error { return copySnapshot(w, open) })
	})
	if err != nil {
		r.abandonLoad(m)
		if request.IsUnknown(err) {
			err = raftlog.Retry(err) // chunks alone load nothing
		}
		return err
	}

	p, err = r.appendControl(ctx, envelope{kind: kindLoad}, m.encode())
	if err != nil || p.load == m.id {
		return err
	}
	return cmp.Or(p.checkEmpty(), errLoadOvertaken)
}

func copySnapshot(w io.Writer, snapshot func() (io.WriterTo, error)) (err error) {
	source, err := snapshot()
	if err != nil {
		return err
	}
	if c, ok := source.(io.Closer); ok {
		defer func() { err = errors.Join(err, c.Close()) }()
	}

	_, err = source.WriteTo(w)
	return err
}
