package compact

import (
	"context"
	"crypto/sha256"

	"github.com/stelelog/stele/storage"
)

// A Record is what compaction needs to know of a record. Key is borrowed.
type Record struct {
	Offset    storage.Offset
	Key       []byte
	Tombstone bool
}

// A Range is the records in [From, To) as of one finished compaction pass.
type Range struct {
	In       *Generation
	From, To storage.Offset
}

// A Log is a partition as its leader sees it.
type Log interface {
	Facts() (Facts, error)
	// Scan calls visit for each record until it returns false.
	Scan(ctx context.Context, r Range, visit func(Record) bool) error
	// Filter encodes the records that keep accepts, and calls emit for each batch
	// with the offset that follows its last record.
	Filter(ctx context.Context, r Range, o Origin, keep func(Record) bool, emit func(batch []byte, end storage.Offset) error) error
	// Propose commits a command. It does not retain c.Batches.
	Propose(ctx context.Context, c Command) error
	// Expire commits the expiry of the records below an offset.
	Expire(ctx context.Context, before storage.Offset) error
}

// Limits bound the memory of a compaction pass.
type Limits struct {
	Keys      int // distinct keys held at a time
	KeepBytes int // size limit of a Keep command with more than one batch
}

// LimitsFor returns the limits that keep the key map within a number of bytes.
func LimitsFor(memory int64) Limits {
	const bytesPerKey = 64 // a 25-byte map slot at the lowest load factor
	return Limits{Keys: int(max(memory/bytesPerKey, 1)), KeepBytes: 256 << 10}
}

// A digest stands for a key, so that memory does not depend on the size of keys.
type digest [16]byte

func digestOf(key []byte) digest {
	sum := sha256.Sum256(key)
	return digest(sum[:16])
}

// advance takes the next step in compacting a partition, short of finishing the pass. It reports
// false if there is nothing to do.
func (l Limits) advance(ctx context.Context, log Log, f *Facts) (bool, error) {
	p := &f.Pending
	begin := Command{Op: OpBegin, Revision: f.Revision, Horizon: f.horizon()}
	switch expiry := f.expiry(); {
	case f.obsolete():
		return true, log.Propose(ctx, Command{Op: OpDrop, Revision: f.Revision})
	case expiry > 0:
		return true, log.Expire(ctx, expiry)
	case f.Off:
		return false, nil
	case p.Begin == 0 && f.due():
		return true, log.Propose(ctx, begin)
	case p.Covered() == p.Cut, f.Hold < p.Clean, f.Unrecorded:
		return false, nil
	case len(p.Extents) >= maxExtents:
		return false, errIndexFull
	}

	resumed := p.Covered() > 0
	dirty := Range{&f.Current, max(f.Current.Clean, f.Start), min(p.Cut, f.limit())}
	if resumed {
		dirty.To = p.Clean
	}
	dirty.From = min(dirty.From, dirty.To)

	from := max(p.Covered(), f.Start)
	superseded, clean, err := l.findSuperseded(ctx, log, dirty, from)
	switch {
	case err != nil:
		return false, err
	case resumed && clean != p.Clean: // the previous leader had more memory, so start the pass again
		return true, log.Propose(ctx, begin)
	}

	return true, l.copySurvivors(ctx, log, &f.State, from, superseded, clean)
}

// findSuperseded examines as much of dirty, the range not yet compacted, as the limits allow, and
// returns the end of that part as clean. superseded reports whether a later record below clean has
// the same key. It must be called once for each record in [resume, clean), in order.
func (l Limits) findSuperseded(
	ctx context.Context,
	log Log,
	dirty Range,
	resume storage.Offset,
) (superseded func(Record) bool, clean storage.Offset, err error) {
	latest, clean, err := l.latestOffsets(ctx, log, dirty)

	// If the keys do not all fit in the map, a sieve is worth its further scans only if it can cover twice as much.
	if covered := clean - dirty.From; err == nil && clean < dirty.To && int64(covered) < maxDirtyPerKey*int64(l.Keys)/2 {
		latest = nil // free the map; the scans below need the memory
		s := &sieve{Limits: l, log: log, dirtyRange: dirty, resume: resume}
		share := float64(covered) / float64(min(int64(dirty.To-dirty.From), maxDirtyPerKey*int64(l.Keys)))
		if err = s.fill(ctx, uint64(0.95*share*keySpace)); err != errNoSieve {
			return s.superseded, s.dirtyRange.To, err
		}
		latest, clean, err = l.latestOffsets(ctx, log, dirty)
	}
	return func(r Record) bool { return r.Key != nil && latest[digestOf(r.Key)] > r.Offset }, clean, err
}

// latestOffsets returns the last offset of each key in as much of r as fits, and
// the end of that part.
func (l Limits) latestOffsets(ctx context.Context, log Log, r Range) (map[digest]storage.Offset, storage.Offset, error) {
	latest := map[digest]storage.Offset{}
	end := r.To
	err := log.Scan(ctx, r, func(r Record) bool {
		if r.Key == nil {
			return true
		}

		key := digestOf(r.Key)
		if len(latest) >= l.Keys {
			if _, known := latest[key]; !known {
				end = r.Offset
				return false
			}
		}
		latest[key] = r.Offset
		return true
	})
	return latest, end, err
}

// copySurvivors proposes the Keep commands that copy the remaining records of the pending pass. It
// leaves out the records below from, which have been copied or have expired.
func (l Limits) copySurvivors(
	ctx context.Context,
	log Log,
	s *State,
	from storage.Offset,
	superseded func(Record) bool,
	clean storage.Offset,
) error {
	p := &s.Pending
	c := Command{Op: OpKeep, Revision: p.Begin, From: p.Covered(), Clean: clean}

	keep := func(r Record) bool {
		switch {
		case r.Offset >= clean: // not examined for later records
		case superseded(r), r.Key != nil && r.Tombstone && r.Offset < p.Horizon:
			return false
		case r.Key == nil: // nothing supersedes a record without a key
		case r.Tombstone && r.Offset >= s.Current.Clean:
			c.Tombstones = r.Offset + 1 // a later pass removes it, after TombstoneAge
		}
		return true
	}

	emit := func(batch []byte, end storage.Offset) error {
		if len(c.Batches) > 0 && len(c.Batches)+len(batch) > l.KeepBytes {
			if err := log.Propose(ctx, c); err != nil {
				return err
			}
			c.From = c.To
			c.Batches = c.Batches[:0]
		}
		c.To = end
		c.Batches = append(c.Batches, batch...)
		return nil
	}

	if err := log.Filter(ctx, Range{&s.Current, from, p.Cut}, Origin{clean, p.Horizon}, keep, emit); err != nil {
		return err
	}
	return log.Propose(ctx, c)
}
