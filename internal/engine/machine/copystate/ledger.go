package copystate

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// maxRanges bounds the total number of ranges in a partition's ledgers.
	maxRanges = 1 << 17
	// maxDiscarded bounds the ranges of Ledger.Discarded. Beyond it, the lowest range is dropped.
	maxDiscarded = 1024
)

var (
	errScattered = raftlog.Refused(errors.New("relay: too many dead letters were redriven or discarded out of turn; handle older ones first"))
	errEpoch     = raftlog.Refused(errors.New("relay: the dead letters were read in another recovery epoch"))
	// errPicked refuses a client of release 0.4.0, which reads only the stream's mark. That client would
	// resend settled letters above the mark, and would retry forever if it received errDelivered.
	errPicked = raftlog.Refused(errors.New("relay: dead letters were redriven or discarded out of turn, " +
		"which needs a client newer than release 0.4.0"))
)

// A Ledger records which of a queue's dead letters are settled, that is, redriven to this partition or
// discarded. Its ranges are offsets of the dead-letter topic. Each redrive stream has one ledger, and the
// stream's mark is the first offset that is not settled.
type Ledger struct {
	Epoch uint32 // the recovery epoch of the offsets
	// Settled holds the offsets that need no further action for this partition. Besides settled letters, it
	// covers unrelated records between them, so that adjacent ranges merge and readers can skip them.
	Settled Ranges
	// Discarded is the part of Settled whose letters were discarded instead of redriven.
	Discarded Ranges
	// Picked reports that letters were settled out of order, so that some above the mark may be settled.
	Picked bool
}

func (l Ledger) mark() Mark { return Mark{l.Epoch, uint64(l.Settled.Next(0))} }

// gapped reports whether there are settled ranges above the mark.
func (l Ledger) gapped() bool { return len(l.Settled) > 0 && l.Settled[len(l.Settled)-1].From > 0 }

// Overtaken reports whether letters above the mark may be settled. If so, the mark alone does not show
// which letters remain.
func (l Ledger) Overtaken() bool { return l.Picked && l.gapped() }

// Within returns a copy that is limited to the offsets of r.
func (l Ledger) Within(r Range) Ledger {
	l.Settled = l.Settled.Intersect(Ranges{r})
	l.Discarded = l.Discarded.Intersect(Ranges{r})
	return l
}

// Append encodes l.
func (l Ledger) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(l.Epoch))
	b = l.Settled.append(b)
	b = l.Discarded.append(b)
	return codec.AppendBool(b, l.Picked)
}

// ReadLedger decodes a Ledger.
func ReadLedger(d *codec.Decoder) Ledger {
	return Ledger{
		Epoch:     d.Uvarint32(),
		Settled:   readRanges(d, maxRanges+2),
		Discarded: readRanges(d, maxDiscarded),
		Picked:    d.Bool(),
	}
}

// Ledger returns the ledger of a stream, which shares memory with s.
func (s *State) Ledger(stream Stream) Ledger {
	if l, ok := s.ledgers[stream]; ok {
		return l
	}
	last := s.last[stream]
	return Ledger{Epoch: last.Epoch, Settled: Ranges(nil).Add(Range{0, storage.Offset(last.Sequence)})}
}

// store saves a stream's ledger. If the mark describes it completely, only the mark is kept, so that
// release 0.4.0 can still read the state.
func (s *State) store(stream Stream, l Ledger) {
	s.last[stream] = l.mark()
	l.Picked = l.Overtaken()
	if len(l.Discarded) == 0 {
		l.Discarded = nil
	}

	if l.gapped() || l.Discarded != nil {
		s.ledgers[stream] = l
	} else {
		delete(s.ledgers, stream)
	}
}

func (s *State) ranges() (n int) {
	for _, l := range s.ledgers {
		n += len(l.Settled) + len(l.Discarded)
	}
	return n
}

// open returns a stream's ledger in order to change it. It fails if the ledger has another epoch, or if a
// new stream would exceed maxStreams.
func (s *State) open(stream Stream, epoch uint32) (Ledger, error) {
	last, known := s.last[stream]
	switch {
	case known && last.Epoch != epoch:
		return Ledger{}, errEpoch
	case !known && len(s.last) >= maxStreams:
		return Ledger{}, errFull
	}

	l := s.Ledger(stream)
	l.Epoch = epoch
	return l, nil
}

// settle marks a range as redriven or discarded. It fails if any part is already settled, so that each
// letter is settled only once.
func (s *State) settle(stream Stream, epoch uint32, r Range, discard bool) error {
	l, err := s.open(stream, epoch)
	if err != nil {
		return err
	}

	// At the limit, a range is accepted only if it begins at 0 or extends a settled range.
	full := s.ranges() >= maxRanges
	joins := r.From == 0 || l.Settled.Has(r.From-1) || l.Settled.Has(r.To)
	switch {
	case l.Settled.Overlaps(r):
		return errDelivered
	case full && !joins:
		return errScattered
	}

	l.Settled = l.Settled.Add(r)
	l.Picked = l.Picked || l.Settled.Next(0) < r.To
	if discard {
		l.addDiscarded(r, full)
	}
	s.store(stream, l)
	return nil
}

// addDiscarded adds r to l.Discarded. If full is set, the number of ranges does not grow.
func (l *Ledger) addDiscarded(r Range, full bool) {
	limit := maxDiscarded
	if full {
		limit = len(l.Discarded)
	}

	l.Discarded = l.Discarded.Add(r)
	if len(l.Discarded) > limit {
		l.Discarded = slices.Delete(l.Discarded, 0, 1)
	}
}

// merge adds the ranges of another ledger to a stream's. If it fails, nothing is changed.
func (s *State) merge(stream Stream, other Ledger) error {
	l, err := s.open(stream, other.Epoch)
	if err != nil {
		return err
	}

	before := len(l.Settled)
	others := s.ranges() - len(s.ledgers[stream].Settled)
	l.Settled = slices.Clone(l.Settled)
	for _, r := range other.Settled {
		l.Settled = l.Settled.Add(r)
	}

	room := maxRanges - others - len(l.Settled)
	if room < 0 && len(l.Settled) > before {
		return errScattered
	}

	for i, r := range other.Discarded {
		l.addDiscarded(r, i >= room)
	}
	l.Picked = l.Picked || other.Picked
	s.store(stream, l)
	return nil
}

// rebase moves a ledger to a later epoch. It drops the offsets from end on, because that epoch reuses them.
func (s *State) rebase(stream Stream, from, to uint32, end storage.Offset) {
	if last, known := s.last[stream]; known && last.Epoch == from && to > from {
		l := s.Ledger(stream).Within(Range{0, end})
		l.Epoch = to
		s.store(stream, l)
	}
}

// advance records a span that was delivered in order, which settles all offsets up to its end.
func (s *State) advance(sp Span) {
	l, ok := s.ledgers[sp.Stream]
	if !ok {
		s.last[sp.Stream] = sp.Last
		return
	}

	if l.Epoch != sp.Last.Epoch {
		l = l.Within(Range{0, storage.Offset(sp.First.Sequence) - 1})
		l.Epoch = sp.Last.Epoch
	}
	l.Settled = l.Settled.Add(Range{0, storage.Offset(sp.Last.Sequence)})
	s.store(sp.Stream, l)
}
