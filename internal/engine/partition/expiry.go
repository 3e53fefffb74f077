package partition

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/upkeep/retention"
	"github.com/stelelog/stele/storage"
)

// A leader enforces Retention.Age with three entries:
//
//	expire      records below an offset are no longer served; may start a segment
//	log start   segments that hold only expired records are removed
//	rewind      the append time is in the future and is set back
//
// Replicas apply them without reading a clock. Each needs a record to act on, so a
// partition whose records have all expired writes nothing more.
//
// The active segment is rolled when its first record has expired, at most once per
// rollEvery. A slowly written partition therefore keeps about two segments, each
// spanning the longer of Age and rollEvery.
//
// Records with future append times count as appended at the rewind, which is never earlier than the
// truth if the clocks were right then. In case they were not, expiry goes back to the original
// times once the clocks reach those.
const (
	// rollEvery is the minimum interval at which a leader rolls a segment early.
	rollEvery = time.Minute
	// maxCorrections is how many corrections of the append time a partition remembers.
	maxCorrections = 4096
)

// expiryState is what the retention goroutine remembers about a partition.
type expiryState struct {
	expired, rolled time.Time // monotonic times of the last proposals

	inspected bool  // lastStamp was read
	lastStamp int64 // append time of the last uncorrected batch in the log as opened, or 0

	payload payloadSearch

	firstStamp int64          // append time of the first batch that has not expired
	firstEnd   storage.Offset // end offset of that batch; 0 if unknown
}

// Cutoff returns the append time, in Unix ms, below which entries are at least age old. Everything
// that depends on an entry's age uses it, so that setting a clock shortens nothing.
func (p *Partition) Cutoff(age time.Duration) int64 {
	if cluster, ok := p.cfg.Clock.(interface{ Cutoff(time.Duration) int64 }); ok {
		return cluster.Cutoff(age)
	}
	return p.cfg.Clock.Now().UnixMilli() - age.Milliseconds()
}

// Inspect reads the expiry state and last append time of a partition that has applied no records
// since it was opened. After a read error the next retention pass tries again. It reports whether
// it read from the log.
func (p *Partition) Inspect() bool {
	if p.expiry.inspected || p.batches.latest.Load() != 0 {
		return false
	}
	t, err := p.timeline()
	if end := p.group.Log().NextOffset(); err == nil && end > max(t.lastRun(), p.KnownStart()) {
		p.expiry.lastStamp, _, err = p.StampAt(end - 1)
	}
	p.expiry.inspected = err == nil
	return p.group.Log().NextOffset() > 0
}

// RewindDue returns an entry that sets the partition's append time back if that is in the future,
// and otherwise nil. The correction is provisional if no second clock has confirmed it.
func (p *Partition) RewindDue(provisional bool) ([]byte, error) {
	now := p.cfg.Clock.Now().UnixMilli()
	latest := p.batches.latest.Load()
	if latest == 0 {
		latest = p.expiry.lastStamp
	}

	// Clocks may differ by MaxOffset, so a smaller lead needs no correction.
	if now <= 0 || latest <= now+clustertime.MaxOffset.Milliseconds() {
		return nil, nil
	}

	t, err := p.timeline()
	if err != nil {
		return nil, err
	}
	if len(t.corrections) >= maxCorrections {
		return nil, fmt.Errorf("the append time is in the future and has already been corrected %d times", maxCorrections)
	}

	return batch.NewRewind(p.cfg.Incarnation, provisional, time.UnixMilli(now)), nil
}

// ExpireDue returns an expire entry if records have expired or the active segment
// is to be rolled, else nil. It may return an entry together with the read error
// that kept it from expiring more. The records from limit on stay, like held ones.
func (p *Partition) ExpireDue(age time.Duration, limit storage.Offset) (entry []byte, err error) {
	e := &p.expiry
	mono := time.Now()

	// Each expiry costs a log entry, so the longer the age, the more records expire together.
	if mono.Sub(e.expired) < min(age/10, retention.Interval) {
		return nil, nil
	}

	// Nothing expires that a queue, child topic or backup still needs.
	served := p.KnownStart()
	held := p.KnownHold().Offset
	held = min(held, limit)

	var unexpired storage.Offset
	if age > 0 && held > served {
		unexpired, err = p.firstUnexpired(p.Cutoff(age+clustertime.Tolerance), p.cfg.Clock.Now().UnixMilli(), held)
	}

	// A record goes if it is too old or the queues are done with it. A hold
	// overrides both, but cannot bring back what has already expired.
	wanted := max(unexpired, p.finished())
	allowed := min(wanted, held)
	start := max(allowed, served)

	// Only closed segments are removed, so expired records in the active one need a roll to leave the disk.
	active := p.group.Log().Position()
	roll := active.Exists && start > active.SegOffset && mono.Sub(e.rolled) >= rollEvery
	if start == served && !roll {
		return nil, err
	}

	e.expired = mono
	if roll {
		e.rolled = mono
	}
	return batch.NewExpire(p.cfg.Incarnation, start, roll, p.cfg.Clock.Now()), err
}

// finished returns the offset below which the queues want records deleted, without I/O.
func (p *Partition) finished() storage.Offset {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
	if a.state == nil {
		return 0
	}
	return a.state.Machine(ext.Queues).(ext.Finisher).Finished()
}

// firstUnexpired returns the first offset appended at or after cutoff, or with an
// error a lower bound of it. It looks no further than limit.
func (p *Partition) firstUnexpired(cutoff, now int64, limit storage.Offset) (storage.Offset, error) {
	start, end, err := p.Bounds()
	if end = min(end, limit); err != nil || start >= end {
		return 0, err
	}

	t, err := p.timeline()
	if err != nil {
		return 0, err
	}

	// If the first record is too young, so are the others, and no search is needed. The exception is a
	// record with a future append time, which counts as appended at its correction.
	first, err := p.FirstStamp(start)
	trusted := func(c correction) bool { return c.to < cutoff && now < c.from }
	if err == nil && first >= cutoff && !slices.ContainsFunc(t.corrections, trusted) {
		return start, nil
	}
	return t.search(cutoff, start, end, trusted, p.searchFront)
}

// FirstStamp returns the append time of the record at the partition's start, and reads it only once. It is for the
// retention goroutine.
func (p *Partition) FirstStamp(start storage.Offset) (stamp int64, err error) {
	e := &p.expiry
	if start >= e.firstEnd {
		e.firstStamp, e.firstEnd, err = p.StampAt(start)
	}
	return e.firstStamp, err
}

// searchFront returns the first offset in [start, end) appended at or after stamp, or end, and
// expects it near start. It first advances by whole segments, which also passes corrupt ones that
// precede an expired batch.
func (p *Partition) searchFront(stamp int64, start, end storage.Offset) (storage.Offset, error) {
	if p.Compacted() { // a reader in the gap after the last expired record has missed nothing
		older, _, err := p.searchCompacted(stamp, start, end)
		return older, err
	}

	segments, err := p.group.Log().Segments()
	if err != nil {
		return start, err
	}
	for _, s := range append(segments, storage.SegmentInfo{Offset: end - 1}) {
		if s.Offset < start || s.Offset >= end {
			continue
		}
		switch found, next, err := p.StampAt(s.Offset); {
		case err != nil: // reported below if the result depends on this batch
		case found < stamp:
			start = next
		default:
			end = s.Offset
		}
	}

	at, err := p.offsetSince(stamp, start, end)
	return max(at, start), err
}

// commandSegment is the size in bytes at which a log without records starts a new segment.
const commandSegment = 4 << 20

// TrimDue returns the next entry that frees expired message IDs or shortens a log without
// records, or nil. One closed segment stays, so that a slow follower needs no log copy.
func (p *Partition) TrimDue() []byte {
	if entry := p.forgetDue(); entry != nil {
		return entry
	}

	log := p.group.Log()
	segments, err := log.Segments()
	n := len(segments)
	if err != nil || n == 0 || log.NextOffset() != 0 {
		return nil // a log with records is left to retention
	}

	if n > 2 {
		if start, err := log.SegmentStart(segments[n-2]); err == nil {
			return batch.NewLogStart(p.cfg.Incarnation, start, p.cfg.Clock.Now())
		}
	}
	if segments[n-1].Bytes >= commandSegment {
		return p.RollEntry()
	}
	return nil
}
