package topic

import (
	"bytes"
	"fmt"
	"math/bits"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/storage"
)

// Acks selects when a producer reports success. At every level, the producer keeps
// sending records until a quorum has them, in order, and Flush and Close wait for
// that. Readers see only records that a quorum has.
//
// With AcksLeader and AcksNone, every position has the offset NoOffset, and a failure
// after the acknowledgement is only logged and counted in Stats.Lost. ProduceIf always
// waits for a quorum.
type Acks uint8

const (
	// AcksQuorum waits until a majority of the replicas have synced the records.
	AcksQuorum Acks = iota
	// AcksLeader waits until the leader has synced the records. They can be lost if
	// it fails and the producer cannot resend them, or if the partition rejects them
	// on commit. Below cluster version 4, a remote leader waits for a quorum.
	AcksLeader
	// AcksNone waits until the producer has copied the records into its buffer. They
	// can be lost if the process ends or no leader accepts them within CallTimeout.
	AcksNone
)

var acksNames = [...]string{AcksQuorum: "quorum", AcksLeader: "leader", AcksNone: "none"}

// String returns "quorum", "leader" or "none".
func (a Acks) String() string {
	if a > AcksNone {
		return fmt.Sprintf("Acks(%d)", uint8(a))
	}
	return acksNames[a]
}

// position returns where record i of a call at base is, as reported to the caller.
func (l *lane) position(base storage.Offset, i int) Position {
	if l.p.cfg.Acks != AcksQuorum {
		return Position{Partition: l.Partition, Offset: NoOffset}
	}
	return Position{Partition: l.Partition, Offset: base + storage.Offset(i)}
}

// detach ends c and returns a call that takes its place, with a copy of its records.
func (c *call) detach(l *lane) *call {
	d := c.pool.get(nil, c.size)
	d.records = append(d.one[:0], c.records...)
	for i := range d.records {
		r := &d.records[i]
		r.Key, r.Value, r.Headers = bytes.Clone(r.Key), bytes.Clone(r.Value), slices.Clone(r.Headers)
		for j := range r.Headers {
			r.Headers[j].Value = bytes.Clone(r.Headers[j].Value)
		}
	}
	d.share, d.acked = c.share, len(d.records)
	c.lane, c.state = l, callEnded
	return d
}

// synced notes that b is in its leader's journal.
func (l *lane) synced(b *batch) {
	l.mu.Lock()
	b.synced = b.synced || b.flying
	l.unlock(l.pumpSoonLocked(l.ackSyncedLocked(nil)))
}

// ackSyncedLocked acknowledges the calls of synced batches, in order. The batches
// stay in flight, or an election would leave a gap in their sequence.
func (l *lane) ackSyncedLocked(out []ending) []ending {
	for _, b := range l.mu.flight {
		if !b.synced {
			break
		}
		for i, c := range b.calls {
			if c != nil && c.acked == 0 && c.condition == nil {
				b.calls[i] = c.pool.get(nil, 0)
				b.calls[i].acked = b.counts[i]
				c.state = callEnded
				out = append(out, ending{c, ended{base: NoOffset}})
			}
		}
		marks := b.after[:0] // Flush waits for the quorum
		for _, e := range b.after {
			if e.call.isMark() {
				marks = append(marks, e)
			} else {
				out = append(out, e)
			}
		}
		b.after = marks
	}
	return out
}

// endAcked frees a call whose caller was already answered, and reports its failure.
func (l *lane) endAcked(e ending) {
	if e.err != nil {
		n := uint64(e.call.acked)
		l.p.m.stats.lost.Add(n)
		if total := l.p.lost.Add(n); bits.Len64(total) > bits.Len64(total-n) { // log when it doubles
			l.p.m.cfg.Logger.Warn("acknowledged records may be lost", zap.String("topic", l.topic), zap.Uint32("partition", l.Partition),
				zap.Stringer("acks", l.p.cfg.Acks), zap.Uint64("total", total), zap.Error(e.err))
		}
	}
	e.call.free()
}
