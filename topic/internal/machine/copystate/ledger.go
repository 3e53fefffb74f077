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
	// maxRanges bounds the ranges of a partition's ledgers.
	maxRanges = 1 << 17
	// maxDiscarded bounds those of Ledger.Discarded, which forgets its lowest.
	maxDiscarded = 1024
)

var (
	errScattered = raftlog.Refused(errors.New("relay: too many dead letters were redriven or discarded out of turn; handle older ones first"))
	errEpoch     = raftlog.Refused(errors.New("relay: the dead letters were read in another recovery epoch"))
	// A client of release 0.4.0 sees only the mark. It would send settled letters again, and given
	// errDelivered it would never stop.
	errPicked = raftlog.Refused(errors.New("relay: dead letters were redriven or discarded out of turn, which needs a client newer than release 0.4.0"))
)

// A Ledger is what a partition knows of a stream that returns a queue's dead letters to it, in the
// offsets of the dead-letter topic. The stream's mark is the end of the settled range that begins at 0.
type Ledger struct {
	Epoch uint32 // of the offsets
	// Settled holds no letter that waits to return to this partition. It also covers records that are no
	// such letters, so that ranges join and readers can skip them.
	Settled Ranges
	// Discarded is the part of Settled whose letters were not sent back.
	Discarded Ranges
	// Picked reports that letters above the mark may be settled.
	Picked bool
}

func (l Ledger) mark() Mark { return Mark{l.Epoch, uint64(l.Settled.Next(0))} }

// gapped reports whether there are settled ranges above the mark.
func (l Ledger) gapped() bool { return len(l.Settled) > 0 && l.Settled[len(l.Settled)-1].From > 0 }

// Overtaken reports whether letters above the mark may be settled, so that the mark cannot stand for l.
func (l Ledger) Overtaken() bool { return l.Picked && l.gapped() }

// Within returns a copy that is limited to the offsets of r.
func (l Ledger) Within(r Range) Ledger {
	l.Settled = l.Settled.Intersect(Ranges{r})
	l.Discarded = l.Discarded.Intersect(Ranges{r})
	return l
}

// Append encodes l.
func (l Ledger) Append(b []byte) []byte {
	return codec.AppendBool(l.Discarded.append(l.Settled.append(binary.AppendUvarint(b, uint64(l.Epoch)))), l.Picked)
}

// ReadLedger decodes a Ledger.
func ReadLedger(d *codec.Decoder) Ledger {
	return Ledger{d.Uvarint32(), readRanges(d, maxRanges+2), readRanges(d, maxDiscarded), d.Bool()}
}

// Ledger returns the ledger of a stream, which shares memory with s.
func (s *State) Ledger(stream Stream) Ledger {
	if l, ok := s.ledgers[stream]; ok {
		return l
	}
	last := s.last[stream]
	return Ledger{Epoch: last.Epoch, Settled: Ranges(nil).Add(Range{0, storage.Offset(last.Sequence)})}
}

// store keeps only the mark of a ledger that has nothing else, which release 0.4.0 can read.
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

// open returns a stream's ledger for a change in an epoch.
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

// settle adds a range of which nothing is settled yet. That makes each letter's fate final.
func (s *State) settle(stream Stream, epoch uint32, r Range, discard bool) error {
	l, err := s.open(stream, epoch)
	if err != nil {
		return err
	}
	full := s.ranges() >= maxRanges
	switch joins := r.From == 0 || l.Settled.Has(r.From-1) || l.Settled.Has(r.To); {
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

// merge adds the ranges of another ledger, or none.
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

// rebase moves a ledger from one epoch to a later one, which has reused the offsets from end on.
func (s *State) rebase(stream Stream, from, to uint32, end storage.Offset) {
	if last, known := s.last[stream]; known && last.Epoch == from && to > from {
		l := s.Ledger(stream).Within(Range{0, end})
		l.Epoch = to
		s.store(stream, l)
	}
}

// advance records a span that follows the mark, and so settles all offsets below it.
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
