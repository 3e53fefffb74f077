package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/netaddr"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/deliver/fetch"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/mirrorstate"
	"github.com/stelelog/stele/topic/record"
)

// A stream continues at the mark that its destination has. That is right only if the source still has the records that
// the mark describes. A source whose disk is an older copy gives their offsets to other records.

// trustFor is how long a client takes its cluster to be unchanged. No cluster restarts on other disks in less time.
const trustFor = time.Second

var errDiverged = raftlog.Refused(errors.New("the destination has records that the source lacks"))

// sync asks the destination for its mark, and continues there.
func (s *stream) sync(ctx context.Context) error {
	ctx, cancel := netaddr.CancelStalled(ctx, callWait)
	defer cancel()

	stored, err := s.lookUp(ctx)
	if err != nil {
		return fmt.Errorf("ask the destination for its position: %w", err)
	}
	if stored.Mark != s.stored.Mark {
		s.trusted = time.Time{}
	}
	s.store(stored.Mark)
	s.stored = stored
	s.placed = true

	at, err := s.resume(ctx, stored.Mark.Position)
	if err != nil {
		return err
	}

	s.moveTo(at)
	s.skipped = 0
	s.synced = true
	return nil
}

// lookUp returns the stream as its home has it, and opens it if necessary.
func (s *stream) lookUp(ctx context.Context) (mirrorstate.Stream, error) {
	if s.placed {
		if reply, err := s.partition(s.stored.Home).Find(ctx, s.stored.ID()); err != nil || reply.Open {
			return reply.Stream, err
		}
	}

	reply, err := s.partition(0).Find(ctx, s.stored.ID())
	if err == nil && !reply.Open {
		reply, err = s.open(ctx)
	}
	if err == nil && reply.Open && reply.Stream.Home != 0 {
		reply, err = s.partition(reply.Stream.Home).Open(ctx, reply.Stream, 0)
	}
	if err == nil && !reply.Open {
		err = raftlog.Retry(errors.New("the source was forgotten meanwhile"))
	}
	return reply.Stream, err
}

// open has partition 0 of the destination store where a new stream begins, and which partition it goes to.
func (s *stream) open(ctx context.Context) (mirrorstate.Reply, error) {
	source, err := s.from.current()
	if err != nil {
		return mirrorstate.Reply{}, err
	}

	// Partitions may have been added a moment ago, and the choice of a home is final.
	if err := s.to.env.Meta.Barrier(ctx); err != nil {
		return mirrorstate.Reply{}, raftlog.Retry(err)
	}
	destination, err := s.to.current()
	if err != nil {
		return mirrorstate.Reply{}, err
	}

	fresh := mirrorstate.Stream{Name: s.stored.Name, Source: s.stored.Source}
	if fresh.Mark.Position, err = s.beginning(ctx, &source); err != nil {
		return mirrorstate.Reply{}, fmt.Errorf("find Config.Start in the source: %w", err)
	}

	// With equal counts, a key stays in the partition in which a producer would put it.
	among := uint32(len(destination.Partitions))
	if len(source.Partitions) == len(destination.Partitions) {
		fresh.Home = fresh.Source.Index
		among = 0
	}
	return s.partition(0).Open(ctx, fresh, among)
}

// beginning returns the position of a new stream.
func (s *stream) beginning(ctx context.Context, source *metastore.Topic) (ext.Position, error) {
	if s.start != stele.FromStart() {
		return fetch.Locate(ctx, s.from, source, s.stored.Source.Index, s.start)
	}

	// It begins at 0, so that the records which are already gone count as lost. It has no keys yet, so it needs no tombstones.
	return fetch.Resume(ctx, s.from, s.stored.Source, ext.Position{Guard: ext.NoKeys})
}

// resume returns where the source continues after a mark.
func (s *stream) resume(ctx context.Context, mark ext.Position) (ext.Position, error) {
	// A forced recovery of the source reuses offsets in a higher epoch, and says from where.
	at, err := fetch.Resume(ctx, s.from, s.stored.Source, mark)
	if err != nil {
		return at, err
	}

	// Another sender may have copied records that were written since the end was measured.
	if at.Offset > s.end {
		if err := s.measure(ctx); err != nil {
			return at, err
		}
	}

	if at.Offset > s.end || mark.Epoch > at.Epoch || (mark.Epoch > 0 && s.from.env.Meta.Epoch() == 0) {
		return at, fmt.Errorf("%w: it is at offset %d, and the source ends at %d", errDiverged, mark.Offset, s.end)
	}
	return at, nil
}

// verify checks that the source's record before the stored mark is the one that was copied, if the source still has it.
func (s *stream) verify(ctx context.Context, node storage.NodeID) error {
	// A member ends with its disk, but a client outlives those of its cluster.
	trusted := !s.trusted.IsZero() && (!s.from.isClient || time.Since(s.trusted) < trustFor)
	mark := s.stored.Mark
	if trusted || mark.Fingerprint == 0 || mark.Epoch != s.at.Epoch {
		return nil
	}

	last := mark.Offset - 1
	got, err := s.log.Read(ctx, node, ext.Position{Mark: ext.Mark{Epoch: mark.Epoch, Offset: last}}, 1)
	if gone, ok := errors.AsType[*record.OutOfRangeError](err); ok && gone.Start > last {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the source: %w", err)
	}

	for r, err := range s.records(got.Batches, last, last+1) {
		if err != nil {
			return err
		}
		if fingerprint(r.Record) != mark.Fingerprint && !isPlaceholder(r.Record) {
			return fmt.Errorf("%w: the source has another record at offset %d than the one that was copied", errDiverged, last)
		}
	}
	return nil
}

// fingerprint tells a record from another that was given the same offset. It is never 0, and is stored, so it must not change.
func fingerprint(r *record.Record) uint64 {
	sum := codec.UpdateChecksum(codec.Checksum(r.Key), r.Value)
	return uint64(sum)<<32 | uint64(uint32(r.Timestamp.UnixMilli())<<1) | 1
}

// isPlaceholder reports whether a repair has put r in the place of a damaged record.
func isPlaceholder(r *record.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h record.Header) bool { return h.Key == batch.HeaderLost })
}
