package partition

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

const (
	// RememberedBatches is the number of each producer's batches that can be recognized as
	// duplicates.
	RememberedBatches = 8
	// MaxProducers is the number of producers remembered. The longest idle one is evicted.
	MaxProducers = 10_000
	// ProducerExpiry is how long an idle producer is remembered, by append times.
	ProducerExpiry = 24 * time.Hour
)

// Producers is the deduplication state of a partition. It is a pure function of the applied
// entries, and so the same on all replicas. It is not safe for concurrent use.
//
// A retried batch must have the same sequence numbers. The first matching rule applies:
//
//	producer   epoch    first sequence          decision
//	anonymous                                   append
//	may be forgotten                            ErrUnknownProducer
//	new                 0                       append
//	new                 not 0                   *OutOfOrderError
//	known      older                            *FencedError
//	known      newer    0                       append, the older epoch ends
//	known      newer    not 0                   *OutOfOrderError
//	known      same     next                    append
//	known      same     of a remembered batch   duplicate, with its offset
//	known      same     other                   *OutOfOrderError
//
// An evicted producer must not be mistaken for a new one: a retry of its first batch would be
// appended twice, and its older epochs would be unfenced. IDs and epochs only rise, so a
// producer is new if its ID is above every evicted ID or its epoch above every evicted epoch.
// Any other must obtain a new identity.
type Producers struct {
	byID   map[record.ProducerID]*producerState
	oldest *producerState // list ordered by last append
	newest *producerState
	now    int64 // latest append time seen, Unix ms; not negative

	forgottenID    record.ProducerID    // highest evicted
	forgottenEpoch record.ProducerEpoch // highest evicted
}

// producerState holds a producer's latest batches, whose sequence numbers are consecutive.
type producerState struct {
	id         record.ProducerID
	epoch      record.ProducerEpoch
	lastAppend int64 // Producers.now of its last append
	next       record.Sequence
	n          int                                // batches known
	batches    [RememberedBatches]rememberedBatch // oldest first

	older, newer *producerState
}

type rememberedBatch struct {
	count uint32
	base  storage.Offset
}

// NewProducers returns the state of a partition without entries.
func NewProducers() *Producers {
	return &Producers{byID: make(map[record.ProducerID]*producerState)}
}

// Len returns the number of producers remembered.
func (p *Producers) Len() int { return len(p.byID) }

// Advance sets the time to the append time of the next batch, in Unix milliseconds, and evicts
// producers that have been idle for ProducerExpiry. An earlier time is ignored.
func (p *Producers) Advance(stamp int64) {
	p.now = max(p.now, stamp)
	for p.oldest != nil && p.oldest.lastAppend < p.now-ProducerExpiry.Milliseconds() {
		p.forget(p.oldest)
	}
}

// Rewind applies a KindRewind batch: it sets the time back to stamp, in Unix
// milliseconds, so that producers expire again. A later stamp has no effect.
func (p *Producers) Rewind(stamp int64) {
	p.now = min(p.now, max(stamp, 0))
	for x := p.newest; x != nil && x.lastAppend > p.now; x = x.older {
		x.lastAppend = p.now
	}
}

// Check reports whether a batch of count records duplicates the one at base, or returns the error that rejects it.
func (p *Producers) Check(b record.ProducerBatch, count uint32) (base storage.Offset, duplicate bool, err error) {
	if b.ID == 0 {
		return 0, false, nil
	}

	known := p.byID[b.ID]
	switch {
	case known == nil:
		// It may have been evicted, so the batch could be a duplicate that can no longer be recognized.
		if b.ID <= p.forgottenID && b.Epoch <= p.forgottenEpoch {
			return 0, false, record.ErrUnknownProducer
		}
		return 0, false, firstOf(b)
	case b.Epoch < known.epoch:
		return 0, false, &record.FencedError{Producer: b.ID, Epoch: b.Epoch, Current: known.epoch}
	case b.Epoch > known.epoch:
		return 0, false, firstOf(b)
	case b.First == known.next:
		return 0, false, nil
	}

	// The batch is out of sequence, which is valid only for a retry.
	if base, ok := known.find(b.First, count); ok {
		return base, true, nil
	}
	return 0, false, &record.OutOfOrderError{Producer: b.ID, Epoch: b.Epoch, First: b.First, Next: known.next}
}

// firstOf refuses a batch that is not the first of its epoch.
func firstOf(b record.ProducerBatch) error {
	if b.First != 0 {
		return &record.OutOfOrderError{Producer: b.ID, Epoch: b.Epoch, First: b.First, Next: 0}
	}
	return nil
}

// Appended records that a batch accepted by Check was appended at base.
func (p *Producers) Appended(b record.ProducerBatch, count uint32, base storage.Offset) {
	if b.ID == 0 {
		return
	}

	known := p.byID[b.ID]
	if known == nil {
		if len(p.byID) >= MaxProducers {
			p.forget(p.oldest)
		}
		known = &producerState{id: b.ID}
		p.byID[b.ID] = known
	} else {
		p.unlink(known)
	}

	if known.epoch != b.Epoch {
		known.epoch = b.Epoch
		known.n = 0
	}
	known.next = b.First + record.Sequence(count)
	known.lastAppend = p.now
	known.remember(rememberedBatch{count: count, base: base})
	p.pushNewest(known)
}

func (p *Producers) forget(old *producerState) {
	p.forgottenID = max(p.forgottenID, old.id)
	p.forgottenEpoch = max(p.forgottenEpoch, old.epoch)
	delete(p.byID, old.id)
	p.unlink(old)
}

func (p *Producers) unlink(x *producerState) {
	if x.older != nil {
		x.older.newer = x.newer
	} else {
		p.oldest = x.newer
	}
	if x.newer != nil {
		x.newer.older = x.older
	} else {
		p.newest = x.older
	}
	x.older = nil
	x.newer = nil
}

func (p *Producers) pushNewest(x *producerState) {
	x.older = p.newest
	if p.newest != nil {
		p.newest.newer = x
	} else {
		p.oldest = x
	}
	p.newest = x
}

// find returns the offset of the batch with exactly these sequence numbers.
func (x *producerState) find(first record.Sequence, count uint32) (storage.Offset, bool) {
	end := x.next
	for i := x.n - 1; i >= 0; i-- {
		b := x.batches[i]
		start := end - record.Sequence(b.count)
		if start == first {
			return b.base, b.count == count
		}
		end = start
	}
	return 0, false
}

func (x *producerState) remember(b rememberedBatch) {
	if x.n == RememberedBatches {
		copy(x.batches[:], x.batches[1:])
		x.n--
	}
	x.batches[x.n] = b
	x.n++
}
