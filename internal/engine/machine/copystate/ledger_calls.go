package copystate

import (
	"context"
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// The requests and commands about ledgers, in the notation of the package comment:
//
//	request  version (1 byte: 3), op (1 byte), stream, epoch, and by op:
//
//	  op         rest                  response
//	  1 read     from, to              the ledger within these offsets
//	  2 peek     from, to              the same, without confirming the leadership
//	  3 redrive  from, to, batch       1 byte: 1 if the range was settled now, 0 if it overlaps the ledger
//	  4 discard  from, to              the same
//	  5 merge    ledger                1 byte: 1
//	  6 rebase   former epoch, end     only a command
//
// The request of discard or merge is also its command. A redrive is a batch whose span ends with a byte 1.
const ledgerVersion = 3

type ledgerOp byte

const (
	opRead ledgerOp = iota + 1
	opPeek
	opRedrive
	opDiscard
	opMerge
	opRebase
)

type ledgerRequest struct {
	op      ledgerOp
	stream  Stream
	epoch   uint32
	offsets Range // of opRebase: those that remain
	batch   []byte
	ledger  Ledger
	former  uint32
}

func (r ledgerRequest) encode() []byte {
	b := binary.AppendUvarint(r.stream.append([]byte{ledgerVersion, byte(r.op)}), uint64(r.epoch))
	switch r.op {
	case opMerge:
		return r.ledger.Append(b)
	case opRebase:
		return binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.former)), uint64(r.offsets.To))
	}
	return append(binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.offsets.From)), uint64(r.offsets.To)), r.batch...)
}

func isLedgerRequest(b []byte) bool { return len(b) > 0 && b[0] == ledgerVersion }

func decodeLedgerRequest(b []byte) (ledgerRequest, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(ledgerVersion)
	offset := func() storage.Offset { return storage.Offset(d.UvarintMax(math.MaxInt64)) }
	r := ledgerRequest{op: ledgerOp(d.Byte()), stream: readStream(&d), epoch: d.Uvarint32()}

	switch r.op {
	case opMerge:
		r.ledger = ReadLedger(&d)
	case opRebase:
		r.former = d.Uvarint32()
		r.offsets.To = offset()
	case opRead, opPeek, opRedrive, opDiscard:
		r.offsets = Range{offset(), offset()}
		if r.offsets.From >= r.offsets.To {
			d.Failf("the range is empty")
		}
	default:
		d.Failf("unknown operation %d", r.op)
	}
	if r.op == opRedrive {
		r.batch = d.Rest()
	}

	if r.stream.Channel&Redrive == 0 {
		d.Failf("the stream returns no dead letters")
	}
	return r, d.End()
}

// span returns what Admit gets with the batch of a redrive.
func (r ledgerRequest) span() []byte {
	sp := Span{r.stream, Mark{r.epoch, uint64(r.offsets.From) + 1}, Mark{r.epoch, uint64(r.offsets.To)}}
	return codec.AppendBool(sp.Append(nil), true)
}

func (s *State) applyToLedger(command []byte) error {
	switch r, err := decodeLedgerRequest(command); {
	case err != nil:
		return err
	case r.op == opDiscard:
		return s.settle(r.stream, r.epoch, r.offsets, true)
	case r.op == opMerge:
		return s.merge(r.stream, r.ledger)
	case r.op == opRebase:
		s.rebase(r.stream, r.former, r.epoch, r.offsets.To)
		return nil
	}
	return errMalformed
}

// A Remote reaches the ledger that a partition has of a stream.
type Remote struct {
	Host   ext.Host
	To     ext.Partition
	Stream Stream
	Epoch  uint32 // the present one of the stream's source
}

func (r Remote) call(ctx context.Context, q ledgerRequest) ([]byte, error) {
	q.stream = r.Stream
	q.epoch = r.Epoch
	once := q.op == opRedrive || q.op == opDiscard
	return r.Host.Call(ctx, ext.Request{
		To:         r.To,
		Feature:    ext.Relay,
		Body:       q.encode(),
		Once:       once,
		Idempotent: !once,
	})
}

// Read returns the ledger within a range that is not empty. If stale is set, it may lack the
// latest changes, and the call wakes no replica.
func (r Remote) Read(ctx context.Context, within Range, stale bool) (Ledger, error) {
	q := ledgerRequest{op: opRead, offsets: within}
	if stale {
		q.op = opPeek
	}
	response, err := r.call(ctx, q)
	if err != nil {
		return Ledger{}, err
	}

	d := codec.NewDecoder(response, errMalformed)
	l := ReadLedger(&d)
	return l, d.End()
}

// Settle makes one attempt to settle a range, and to append its letters in the same entry. Without
// a batch it discards them. It reports false, and changes nothing, if any of the range is settled.
func (r Remote) Settle(ctx context.Context, offsets Range, batch []byte) (bool, error) {
	q := ledgerRequest{op: opRedrive, offsets: offsets, batch: batch}
	if batch == nil {
		q.op = opDiscard
	}
	response, err := r.call(ctx, q)
	if err != nil {
		return false, err
	}

	d := codec.NewDecoder(response, errMalformed)
	settled := d.Bool()
	return settled, d.End()
}

// Merge adds the ranges of l, whose epoch it ignores.
func (r Remote) Merge(ctx context.Context, l Ledger) error {
	l.Epoch = r.Epoch
	_, err := r.call(ctx, ledgerRequest{op: opMerge, ledger: l})
	return err
}

func (s *server) handleLedger(ctx context.Context, request []byte) ([]byte, error) {
	r, err := decodeLedgerRequest(request)
	if err != nil {
		return nil, err
	}

	// Run drops the ledgers of a deleted topic, after which a duplicate would not be recognized.
	if s.deleted(r.stream.Source.Incarnation) {
		return nil, errSourceDeleted
	}
	if err := s.followRecovery(ctx, r.stream, r.epoch); err != nil {
		return nil, err
	}

	switch r.op {
	case opRead, opPeek:
		return s.readLedger(ctx, r)
	case opRedrive:
		err = s.leader.Append(ctx, r.batch, r.span())
	case opDiscard, opMerge:
		_, err = s.leader.Propose(ctx, request)
	default:
		err = errMalformed
	}

	// An overlap with the ledger is a result, not a failure.
	if err != nil && !errors.Is(err, errDelivered) {
		return nil, err
	}
	return codec.AppendBool(nil, err == nil), nil
}

func (s *server) readLedger(ctx context.Context, r ledgerRequest) (response []byte, err error) {
	if r.op == opRead {
		if err := s.leader.Barrier(ctx); err != nil {
			return nil, err
		}
	}
	s.leader.View(func(m ext.Machine) {
		var l Ledger
		if l, err = m.(*State).open(r.stream, r.epoch); err == nil {
			response = l.Within(r.offsets).Append(nil)
		}
	})
	return response, err
}

// followRecovery drops the offsets that the source has reused since a ledger was written.
func (s *server) followRecovery(ctx context.Context, stream Stream, epoch uint32) error {
	var last Mark
	var known bool
	s.leader.View(func(m ext.Machine) { last, known = m.(*State).last[stream] })
	if !known || last.Epoch >= epoch {
		return nil
	}

	end, err := s.host.Resume(ctx, stream.Source, ext.Mark{Epoch: last.Epoch, Offset: math.MaxInt64})
	if err == nil {
		_, err = s.leader.Propose(ctx, ledgerRequest{
			op:      opRebase,
			stream:  stream,
			epoch:   end.Epoch,
			former:  last.Epoch,
			offsets: Range{To: end.Offset},
		}.encode())
	}
	return err
}
