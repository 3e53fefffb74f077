package queue

import (
	"math"
	"slices"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/flat"
	"github.com/stelelog/stele/topic/internal/lease"
	"github.com/stelelog/stele/topic/internal/relay"
)

// In the notation of package lease:
//
//	request   format (byte), max messages, op
//	receipt   version (byte: 1), incarnation (16 bytes), partition, offset, lease token
//	record    see package flat
//
// The response has the request's format and depends on the op's kind:
//
//	Lease       records still available, lease token, [offset, attempt, record] |
//	            visibility, retry delay, max retry delay, timeout
//	Ack         one verdict byte per item; then, unless max messages is 0, the
//	            response of a Lease that was committed with it
//	Create      id token
//	kindWatch   records available
//	kindList    [definition]
//	kindStatus  depth, leased, delayed, failed, acked, dead-lettered, removed, age in ms |
//	            discarded, [the definition]
//	others      one verdict byte per item
const version = 1

// These kinds are answered without a command.
const (
	kindWatch  lease.Kind = 128 // wait until records are available
	kindList   lease.Kind = 129
	kindStatus lease.Kind = 130
	kindSynced lease.Kind = 131 // wait until every partition has the catalog
	kindCover  lease.Kind = 132 // like kindSynced, including partitions that were just added
)

func newRequest(f lease.Format, to ext.Partition, limit int, op lease.Op) ext.Request {
	return ext.Request{To: to, Feature: ext.Queues, Body: op.Append(lease.AppendUints(f.Append(nil), uint64(limit)), f)}
}

func decodeRequest(b []byte) (f lease.Format, limit int, op lease.Op, err error) {
	d := newDecoder(b)
	f = lease.ReadFormat(d)
	limit, op = int(d.UvarintMax(lease.MaxUnsettled)), lease.ReadOp(d, f)
	return f, limit, op, d.End()
}

func (t timing) append(b []byte, f lease.Format) []byte {
	if f < lease.V2 {
		return b
	}
	return lease.AppendUints(b, uint64(t.visibility), uint64(t.retryDelay), uint64(t.maxRetryDelay), uint64(t.timeout))
}

func appendMessages(b []byte, available int, items []lease.Item, records [][]byte, r lease.OpResult) []byte {
	n, size := 0, 64
	for i, attempt := range r.Attempts {
		if attempt > 0 {
			n, size = n+1, size+len(records[i])+8
		}
	}
	b = r.Token.Append(lease.AppendUints(slices.Grow(b, size), uint64(available)))
	b = lease.AppendUints(b, uint64(n))
	for i, attempt := range r.Attempts {
		if attempt > 0 {
			b = append(lease.AppendUints(b, uint64(items[i].Offset), uint64(attempt)), records[i]...)
		}
	}
	return b
}

func decodeMessages(f lease.Format, from ext.Partition, b []byte) (messages []Message, available int, err error) {
	d := newDecoder(b)
	available, token := int(d.UvarintMax(lease.MaxUnsettled)), relay.ReadMark(d)
	messages = make([]Message, d.CountMax(lease.MaxUnsettled, 6))
	for i := range messages {
		m := &messages[i]
		m.Partition, m.Offset, m.Attempt, m.Record = from.Index, lease.ReadOffset(d), int(d.UvarintMax(math.MaxInt32)), flat.Read(d)
		m.Receipt = Receipt{from, lease.Item{Offset: m.Offset, Lease: token}}
	}
	if f >= lease.V2 {
		t := timing{lease.ReadMillis(d), lease.ReadMillis(d), lease.ReadMillis(d), lease.ReadMillis(d)}
		for i := range messages {
			messages[i].timing = t
		}
	}
	if err := d.End(); err != nil {
		return nil, 0, err
	}
	return messages, available, nil
}

// decodeReply decodes the response to a Lease or an Ack.
func decodeReply(f lease.Format, from ext.Partition, b []byte, acks, limit int) (r reply, available int) {
	if len(b) < acks {
		return reply{err: lease.ErrMalformed}, 0
	}
	if r.verdicts = b[:acks]; limit > 0 {
		r.messages, available, r.err = decodeMessages(f, from, b[acks:])
	}
	return r, available
}
