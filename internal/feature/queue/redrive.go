package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// letterOverhead is what a letter costs besides its contents, in bytes.
const letterOverhead = 32

var errLedgerAhead = raftlog.Refused(errors.New("it has had dead letters from a later recovery epoch"))

// A redrive is one call that sends letters back, or discards them.
type redrive struct {
	*mailbox
	discard bool
	outs    []redriveTarget // by partition
	size    int             // of all that is pending
}

type redriveTarget struct {
	pending []pendingLetter
	passed  storage.Offset // follows the last letter that is left waiting
	settled int
	err     error // a partition that fails is left out from then on
}

type pendingLetter struct {
	record topic.Record // as it is appended; zero for a discard
	offset storage.Offset
	passed storage.Offset // see redriveTarget
}

func (q *Queue) settleIf(ctx context.Context, discard bool, match func(DeadLetter) bool) (int, error) {
	if match == nil {
		return 0, invalid.Field("match", "<nil>", "a function")
	}
	if err := q.service.check(ctx); err != nil {
		return 0, err
	}
	return q.settleAll(ctx, discard, match)
}

// settleAll takes all letters but those of canceled jobs if match is nil.
func (q *Queue) settleAll(ctx context.Context, discard bool, match func(DeadLetter) bool) (int, error) {
	m, err := q.openMailbox(ctx, topic.FromStart())
	if err != nil {
		return 0, unchanged(err)
	}
	m.window.From = 0 // removed letters wait no more
	if match == nil {
		match = func(l DeadLetter) bool { return !(m.hasCanceled && l.Rejected && l.Error == queuestate.CanceledCause) }
	}

	n, err := m.settle(ctx, discard, match)
	if n > 0 {
		ctx, cancel := clock.CancelAfter(ctx, patience)
		defer cancel()
		_, _ = q.CountLetters(ctx) // it ends the problem and tidies the ledgers, as the next periodic count would
	}
	return n, err
}

func (q *Queue) settleOne(ctx context.Context, discard bool, offset storage.Offset) (settled bool, _ error) {
	m, err := q.openMailbox(ctx, topic.FromStart())
	if err != nil {
		return false, unchanged(err)
	}

	letter, err := m.find(ctx, offset)
	if err != nil {
		return false, err
	}

	if !letter.Redriven {
		if _, err := m.settle(ctx, discard, func(DeadLetter) bool { return true }); err != nil {
			return false, err
		}
	}

	// Another call may have settled the letter the other way, earlier or meanwhile.
	switch discarded := m.targets[letter.Origin.Partition].Discarded.Has(offset); {
	case discard && !discarded:
		return false, invalid.Field("offset", int64(offset), "that of a dead letter that was not redriven")
	case !discard && discarded:
		return false, invalid.Field("offset", int64(offset), "that of a dead letter that was not discarded")
	}
	return true, nil
}

// find returns the letter at an offset, and narrows m to it.
func (m *mailbox) find(ctx context.Context, offset storage.Offset) (letter DeadLetter, err error) {
	missing := invalid.Field("offset", int64(offset), "that of one of the queue's dead letters")
	if offset < m.offsets.From || offset >= m.offsets.To {
		return letter, missing
	}

	m.offsets = copystate.Range{From: offset, To: offset + 1}
	m.window = m.offsets

	found := false
	err = m.list(ctx, true, func(l DeadLetter) bool {
		if l.Offset == offset {
			letter = l
			found = true
		}
		return true
	})
	if err == nil && !found {
		return letter, missing
	}
	return letter, unchanged(err)
}

// addressed returns a copy of the letter of a job that has failed at an offset, as it is appended to the queue's topic.
func (m *mailbox) addressed(letter *topic.Record, failedAt storage.Offset) topic.Record {
	reader := ident.NewReader(ident.Queue, m.queue, m.home.Incarnation, m.of)
	r := ident.ForRedrive(batch.CloneRecord(deadletter.Strip(*letter)), reader, failedAt)
	r.Headers = append(slices.Clip(r.Headers), topic.Header{Key: deadletter.Redrive, Value: []byte(m.of + "/" + m.queue)})
	return r
}

// settle redrives or discards the waiting letters that match, and returns their number. No letter
// between the starts of m.window and m.offsets may wait.
func (m *mailbox) settle(ctx context.Context, discard bool, match func(DeadLetter) bool) (n int, err error) {
	d := redrive{
		mailbox: m,
		discard: discard,
		outs:    slices.Repeat([]redriveTarget{{passed: m.window.From}}, len(m.targets)),
	}

	var skip copystate.Ranges
	if m.offsets.To-m.offsets.From > 1 {
		skip = m.settledEverywhere(ctx)
	}
	err = m.scan(ctx, skip, func(v *topic.View) (bool, error) {
		d.add(ctx, v, match)
		return true, nil
	})
	d.flush(ctx)

	for _, out := range d.outs {
		n += out.settled
		if err == nil {
			err = out.err
		}
	}
	return n, err
}

func (d *redrive) add(ctx context.Context, v *topic.View, match func(DeadLetter) bool) {
	p, ours := d.targetOf(v.Record())
	out := &d.outs[p]
	if !ours || out.err != nil {
		return
	}
	if out.err = d.know(ctx, p); out.err != nil || d.targets[p].Settled.Has(v.Offset()) {
		return
	}

	l := d.letterAt(v, p)
	if !match(l) {
		out.passed = l.Offset + 1 // no run may span this letter, or it would be settled too
		return
	}

	letter := pendingLetter{offset: l.Offset, passed: out.passed}
	if !d.discard {
		letter.record = d.addressed(v.Record(), l.Origin.Offset)
	}
	size := letter.record.Size() + letterOverhead
	if d.size > 0 && d.size+size > letterBytes {
		d.flush(ctx)
	}
	out.pending = append(out.pending, letter)
	d.size += size
}

// flush settles what is pending.
func (d *redrive) flush(ctx context.Context) {
	d.size = 0
	_ = eachPartition(len(d.outs), func(p uint32) error {
		out := &d.outs[p]
		for len(out.pending) > 0 && out.err == nil {
			out.err = d.send(ctx, p, out)
		}
		out.pending = nil
		return nil
	})
}

// nextRun returns how many of the letters one entry can settle, and its range. That begins as early as it
// can, so that it joins the range before. The first letter must not be settled.
func nextRun(letters []pendingLetter, settled copystate.Ranges) (n int, r copystate.Range) {
	gap := settled.Gap(letters[0].offset)
	passed := letters[0].passed
	for n < len(letters) && letters[n].passed == passed && letters[n].offset < gap.To {
		n++
	}
	return n, copystate.Range{From: max(gap.From, passed), To: letters[n-1].offset + 1}
}

// send settles the first of a partition's pending letters, or learns that another call has.
func (d *redrive) send(ctx context.Context, p uint32, out *redriveTarget) error {
	t := &d.targets[p]
	for len(out.pending) > 0 && t.Settled.Has(out.pending[0].offset) {
		out.pending = out.pending[1:]
	}
	if len(out.pending) == 0 {
		return nil
	}

	n, run := nextRun(out.pending, t.Settled)
	done, doubt, err := d.offer(ctx, p, run, out.pending[:n])
	if err != nil {
		return fmt.Errorf("partition %d: %w", p, err)
	}
	if done {
		out.settled += n
		t.Settled = t.Settled.Add(run)
		if d.discard {
			t.Discarded = t.Discarded.Add(run)
		}
		return nil
	}

	// The partition has refused the run, so its ledger is not as it was read.
	t.known = false
	switch err := d.know(ctx, p); {
	case err != nil && doubt:
		return raftlog.Unknown(err)
	case err != nil:
		return err
	case !t.Settled.Overlaps(run):
		return fmt.Errorf("partition %d: %w", p, errLedgerAhead)
	case doubt && t.Settled.Covers(run) && t.Discarded.Overlaps(run) == d.discard: // the attempt whose response was lost may have settled it
		out.settled += n
	}
	return nil
}

// offer tries to settle a run, until CallTimeout passes without progress. It reports doubt if an attempt had an unknown outcome.
func (d *redrive) offer(ctx context.Context, p uint32, run copystate.Range, letters []pendingLetter) (done, doubt bool, err error) {
	ctx, cancel := netaddr.CancelStalled(ctx, d.env.CallTimeout)
	defer cancel()

	remote := d.remote(p)
	var batch []byte
	if !d.discard {
		batch = d.batchOf(remote.To, letters)
	}

	err = d.retry(ctx, func() (err error) {
		done, err = remote.Settle(ctx, run, batch)
		doubt = doubt || unknown(err)
		return err
	})

	// The last attempt's error does not rule out that an earlier one took effect.
	if err != nil && doubt {
		err = raftlog.Unknown(err)
	}
	return done, doubt, err
}

func (s *Service) batchOf(to ext.Partition, letters []pendingLetter) []byte {
	var b batch.Builder
	b.Reset(s.env.Clock.Now())
	for i := range letters {
		b.Append(&letters[i].record)
	}
	return b.Build(batch.Info{Incarnation: to.Incarnation, Codec: s.env.Admit.Limit.CopyCodec(b.Size())})
}

// retry repeats an idempotent attempt until ctx ends.
func (s *Service) retry(ctx context.Context, attempt func() error) error {
	return calls.Retrier{Again: calls.Transient, Life: s.env.Life}.Do(ctx, attempt)
}
