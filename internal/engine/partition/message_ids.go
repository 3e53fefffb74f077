package partition

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/storage"
)

// This file connects package messageid to the state and to the leader's appends.

// readMessageIDs returns the deduplication parameters and ID digests of a batch with message IDs.
func readMessageIDs(b batch.Batch, records *batch.Records) (messageid.Terms, []messageid.Digest, error) {
	terms, err := messageid.DecodeTerms(b.Clause(batch.ClauseMessageIDs))
	if err != nil || b.Producer().ID != 0 {
		return terms, nil, batch.Corrupt("invalid deduplication parameters")
	}

	ids := make([]messageid.Digest, 0, min(b.Count(), 1<<16))
	for records.Reset(b); records.Next(); {
		h := records.Record().Headers
		if len(h) == 0 || h[len(h)-1].Key != messageid.Header {
			break
		}
		ids = append(ids, messageid.DigestOf(h[len(h)-1].Value))
	}

	if len(ids) != int(b.Count()) {
		return terms, nil, batch.Corrupt("no message ID in record %d", len(ids))
	}
	return terms, ids, records.Err()
}

// messageIDs returns the state of feature ext.MessageIDs, or nil.
func (s *State) messageIDs() *messageid.State {
	m, _ := s.machines[ext.MessageIDs].(*messageid.State)
	return m
}

// admitMessageIDs remembers the message IDs of a batch, or returns why it must not be
// appended. It accepts a batch without IDs.
func (s *State) admitMessageIDs(b batch.Batch) error {
	if b.Clause(batch.ClauseMessageIDs) == nil {
		return nil
	}

	if s.builders == nil {
		s.builders = new(batch.Builders)
	}
	records := s.builders.GetRecords()
	defer s.builders.PutRecords(records)
	terms, ids, err := readMessageIDs(b, records)
	if err != nil {
		return err
	}

	s.machines[ext.MessageIDs] = s.Machine(ext.MessageIDs)
	if results := s.messageIDs().Admit(terms, ids, b.Stamp(), s.next); results != nil {
		return results
	}
	return nil
}

// afterMessageIDs drops the message ID state if it is empty, so that the partition can be idle
// again. It then requests a snapshot, since the last one may be large.
func (s *State) afterMessageIDs(d *Decision) {
	if s.messageIDs().IsEmpty() {
		s.machines[ext.MessageIDs] = nil
		d.snapshot = true
	}
}

// MessageIDs returns how many message IDs the replica holds in memory, and how many it
// accepts as the leader. It does not block.
func (p *Partition) MessageIDs() (held, limit int) {
	return int(p.heldIDs.Load()), min(p.cfg.MaxPendingBytes/8, messageid.MaxLimit)
}

// publishMessageIDs updates the result of MessageIDs. The caller holds the applier's lock.
func (p *Partition) publishMessageIDs() {
	held := 0
	if m := p.applied.state.messageIDs(); m != nil {
		held = m.Len()
	}
	p.heldIDs.Store(int64(held))
}

// expiryTime returns the time by which message IDs with a window expire. Both are in ms.
func (p *Partition) expiryTime(window uint32) int64 {
	return max(p.Cutoff(time.Duration(window)*time.Millisecond)+int64(window), 0)
}

// forgetDue returns an entry that frees expired message IDs, or nil.
func (p *Partition) forgetDue() []byte {
	held, limit := p.MessageIDs()
	var command []byte
	if held > 0 {
		_ = p.ViewState(func(s *State) { // already loaded
			if m := s.messageIDs(); m != nil {
				command = m.ExpireDue(p.expiryTime(m.Window()), limit)
			}
		})
	}
	if command == nil {
		return nil
	}
	return batch.NewCommand(p.cfg.Incarnation, ext.MessageIDs, command, p.cfg.Clock.Now())
}

// An idAppend appends those records of a batch whose message IDs are new. Each time the partition
// refuses the batch, at least one record gets its final result, and the others are proposed again.
type idAppend struct {
	p       *Partition
	done    func(Ack)
	terms   messageid.Terms
	batch   batch.Batch       // the records without a final result (messageid.New)
	results messageid.Results // of the original batch; nil until a record has a final result
}

// appendWithIDs appends a validated batch with message IDs. Unless all records are appended, the
// error of the Ack, or the returned one, is a messageid.Results.
func (p *Partition) appendWithIDs(b batch.Batch, done func(Ack)) error {
	records := p.cfg.Builders.GetRecords()
	terms, ids, err := readMessageIDs(b, records)
	p.cfg.Builders.PutRecords(records)
	if err != nil {
		return err
	}

	// Such a batch is appended without a check for duplicates.
	if terms.Mode == messageid.Restore {
		return batch.Corrupt("a producer sent a batch that is marked as restored from a backup")
	}

	_, limit := p.MessageIDs()
	terms.Limit = uint32(limit)
	terms.Now = p.expiryTime(terms.Window)
	a := &idAppend{p: p, done: done, terms: terms, batch: b}
	return a.propose(p.checkMessageIDs(terms, ids))
}

// checkMessageIDs keeps known duplicates out of the log. Its caller may be the raft loop,
// so it does not wait for the state: applying the batch checks it in any case.
func (p *Partition) checkMessageIDs(terms messageid.Terms, ids []messageid.Digest) messageid.Results {
	a := &p.applied
	if !a.TryLock() {
		return nil
	}
	defer a.Unlock()
	if a.state == nil || a.state.closing.refuses() != nil || a.state.messageIDs() == nil || !a.state.messageIDs().Indexed() {
		return nil
	}
	return a.state.messageIDs().Check(terms, ids)
}

// propose proposes the records whose message IDs are still new after refusal, which may be nil. If
// there are none, it returns the final results.
func (a *idAppend) propose(refusal messageid.Results) error {
	if refusal != nil && !a.settle(refusal) {
		return a.finish(0)
	}
	a.terms.Append(a.batch.Clause(batch.ClauseMessageIDs)[:0]) // in place
	a.batch.SetStamp(a.p.cfg.Clock.Now().UnixMilli())
	return a.p.batches.enqueue(a.batch.Bytes(), len(a.batch.Bytes()), Waiter{count: int(a.batch.Count()), Done: a.applied})
}

func (a *idAppend) applied(ack Ack) {
	if refusal, ok := errors.AsType[messageid.Results](ack.Err); ok {
		if ack.Err = a.propose(refusal); ack.Err == nil {
			return
		}
	} else if ack.Err == nil && a.results != nil {
		ack = Ack{Err: a.finish(ack.Base)}
	}
	a.done(ack)
}

// settle records the results for a.batch and reduces it to the records with new message IDs. It
// reports whether there are any.
func (a *idAppend) settle(refusal messageid.Results) bool {
	if a.results == nil {
		a.results = refusal // only the first refusal can report an ID repeated within the batch
	} else {
		rest := refusal
		for i := range a.results {
			if a.results[i].Status == messageid.New {
				a.results[i] = rest[0]
				rest = rest[1:]
			}
		}
	}

	builders := a.p.cfg.Builders
	builder := builders.Get(a.p.cfg.Clock.Now())
	records := builders.GetRecords()
	defer builders.Put(builder)
	defer builders.PutRecords(records)
	for records.Reset(a.batch); records.Next(); refusal = refusal[1:] {
		if refusal[0].Status == messageid.New {
			builder.Append(records.Record())
		}
	}
	if builder.Count() == 0 {
		return false
	}

	data := builder.Build(batch.Info{Incarnation: a.batch.Incarnation(), Codec: a.batch.Codec()})
	a.batch = batch.Of(data).WithClause(batch.ClauseMessageIDs, make([]byte, messageid.TermsSize))
	return true
}

// finish returns the final results, given that the records with new IDs were appended at base.
func (a *idAppend) finish(base storage.Offset) messageid.Results {
	for i, r := range a.results {
		if r.Status == messageid.New {
			a.results[i] = messageid.Result{Status: messageid.Appended, Offset: base}
			base++
		}
	}
	a.results.Resolve()
	return a.results
}

// restoredTerms returns the optional header field with which a batch from a backup keeps its
// message IDs, or nil if it has none that are within the deduplication window.
func restoredTerms(b batch.Batch, cutoff func(time.Duration) int64) []byte {
	terms, err := messageid.DecodeTerms(b.Clause(batch.ClauseMessageIDs))
	if err != nil || b.Stamp() < cutoff(time.Duration(terms.Window)*time.Millisecond) {
		return nil
	}
	terms.Mode = messageid.Restore
	terms.Now = 0
	return terms.Append(nil)
}
