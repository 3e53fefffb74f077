package partition

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

const (
	// snapshotEvery is the number of bytes of entries between state snapshots. A large state
	// waits for snapshotShare times its size, so that snapshots do not outweigh the log. The
	// schedule depends only on the entries, so all replicas take snapshots at the same indexes,
	// even across restarts.
	snapshotEvery = 4 << 20
	snapshotShare = 8

	replayBytes = 1 << 20 // of entries read at once
)

// applier holds the partition's state for Apply and Applied. They are called one at a time, but
// take the lock because features (queues, groups and so on) read the state too.
type applier struct {
	shortage.Mutex
	plain bool // the snapshot was found to have no feature state

	state *State // nil: not read from the log yet
	since int    // bytes of entries since the last snapshot
	every int    // bytes after which the next one is due

	start storage.LogStart // pending new start of the log, or zero
	roll  earlyRoll

	snapshot      []byte // not written yet
	snapshotIndex storage.Index
	err           error // of the last attempt to write it
}

// Apply implements raftlog.StateMachine. A reopened replica loads its state when it first
// applies a non-empty entry.
func (p *Partition) Apply(entries []raftlog.Entry, results []raftlog.Result) error {
	a := &p.applied
	a.Lock()
	defer a.Unlock()

	// Applied cannot return an error, so its failure stops the group here.
	if a.err != nil {
		return a.err
	}

	for i := range entries {
		e := &entries[i]
		if a.state == nil && (e.Kind != storage.EntryNormal || len(e.Data) == 0) {
			// The entry changes nothing, so an idle partition need not load its state.
			results[i] = raftlog.Result{}
			continue
		}
		if a.state == nil {
			if err := p.load(entries[0].Index); err != nil {
				return err
			}
		}

		// A newer release would apply this entry. Refusing it would make the replicas diverge.
		if err := batch.CheckKnown(e.Data); err != nil && e.Kind == storage.EntryNormal {
			return fmt.Errorf("topic: entry %d of %s/%d: %w", e.Index, p.cfg.Topic, p.cfg.Partition, err)
		}
		results[i] = result(a.apply(e.Term, e.Index, e.Kind, e.Data))
	}

	if a.state != nil {
		p.batches.latest.Store(a.state.producers.now)
	}
	return nil
}

// result converts the decision on an entry to the result that the log and the proposer get.
func result(d Decision) raftlog.Result {
	r := raftlog.Result{
		Verdict:    d.Verdict,
		BaseOffset: d.Base,
		Count:      d.Count,
		Value:      d.value,
		Err:        d.Err,
	}
	if d.Verdict == storage.VerdictDuplicate {
		// A duplicate has no offsets in the log. Its proposer gets the original ones.
		r.BaseOffset = 0
		r.Count = 0
		r.Value = d.Base
	}
	return r
}

// apply applies one entry and takes a snapshot where one is due.
func (a *applier) apply(term storage.Term, index storage.Index, kind storage.EntryKind, data []byte) Decision {
	a.state.term = term
	d := a.state.Apply(index, kind, data)
	if kind == storage.EntryNormal {
		a.since += len(data)
	}

	if d.start.Index > a.start.Index {
		a.start = d.start
	}
	// A log start forces a snapshot on every replica, so that rebuilding the state never needs
	// the trimmed entries.
	if a.since >= a.every || d.start.Index != 0 || d.snapshot {
		a.snapshot = a.state.AppendSnapshot(nil)
		a.snapshotIndex = index
		a.restart(len(a.snapshot))
	}
	return d
}

// restart schedules the next snapshot after one of the given size.
func (a *applier) restart(size int) {
	a.since = 0
	a.every = max(snapshotEvery, snapshotShare*size)
}

// Applied implements raftlog.StateMachine. It writes a pending snapshot, publishes the high
// watermark and wakes readers.
func (p *Partition) Applied(storage.Index) {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
	if a.snapshot != nil {
		a.err = p.group.Log().WriteAux(a.snapshotIndex, a.snapshot)
		a.snapshot = nil
	}

	if a.state == nil {
		p.Wake()
		return
	}

	p.publishMessageIDs()
	p.mu.Lock()
	p.publishTimeline(a.state.timeline)
	p.mu.hw = a.state.next
	p.mu.changed.Broadcast()
	p.mu.Unlock()

	// The trim comes last: without the snapshot the state could not be rebuilt, and readers
	// must know the output of a compaction pass before its input is gone.
	if a.err == nil && a.start.Index != 0 {
		a.err = p.begin(a.start)
		a.start = storage.LogStart{}
	}

	p.rollIfDue()
}

// begin trims the log to start. The snapshot must have been written.
func (p *Partition) begin(start storage.LogStart) error {
	log := p.group.Log()
	removed, err := log.TrimTo(start)
	if err == nil && removed > 0 && p.cfg.OnLogStart != nil {
		p.cfg.OnLogStart(log.Start(), removed)
	}
	return err
}

// waitBound waits for Bind, and returns false if Close came first. It ignores a Close after
// Bind, since an error would fail the group.
func (p *Partition) waitBound() bool {
	select {
	case <-p.bound:
		return true
	case <-p.closed:
	}
	return notify.Closed(p.bound)
}

// load rebuilds the state of the entries before next from the newest snapshot and the entries
// after it, which snapshotEvery bounds. If next is 0, it loads the whole log.
func (p *Partition) load(next storage.Index) (err error) {
	defer func() {
		if err != nil {
			p.applied.state = nil
			p.applied.snapshot = nil
			p.applied.start = storage.LogStart{}
		}
	}()

	if !p.waitBound() {
		return record.ErrPartitionClosed
	}

	a := &p.applied
	log := p.group.Log()
	at := log.Position()
	if next != 0 && at.LastIndex+1 != next {
		return fmt.Errorf("topic: the log of %s/%d ends at entry %d, but the next entry to apply is %d",
			p.cfg.Topic, p.cfg.Partition, at.LastIndex, next)
	}

	size, err := p.loadSnapshot(at)
	if err != nil {
		return err
	}
	a.restart(size)
	a.state.builders = p.cfg.Builders

	for i := max(a.state.index, at.StartIndex) + 1; i <= at.LastIndex; {
		entries, err := log.Entries(i, at.LastIndex+1, replayBytes)
		if err != nil {
			return fmt.Errorf("topic: replay entry %d: %w", i, err)
		}
		for _, e := range entries {
			a.apply(e.Term, e.Index, e.Kind, e.Data)
		}
		i += storage.Index(len(entries))
	}

	if a.state.next != at.NextOffset {
		return fmt.Errorf("topic: the log of %s/%d ends at offset %d, but replaying it gives offset %d",
			p.cfg.Topic, p.cfg.Partition, at.NextOffset, a.state.next)
	}
	p.publishMessageIDs()
	return nil
}

// loadSnapshot loads the newest snapshot and returns its size.
func (p *Partition) loadSnapshot(at storage.LogPosition) (int, error) {
	p.applied.state = NewState(p.cfg.Incarnation)
	if at.AuxIndex == 0 {
		return 0, nil
	}

	data, err := p.group.Log().ReadAux(at.AuxIndex)
	if err != nil {
		return 0, fmt.Errorf("topic: producer state at entry %d: %w", at.AuxIndex, err)
	}

	state, err := ReadSnapshot(data, p.cfg.Incarnation)
	if err == nil && state.index != at.AuxIndex {
		err = fmt.Errorf("%w: snapshot has index %d", errCorruptSnapshot, state.index)
	}
	if err != nil {
		return 0, fmt.Errorf("topic: producer state at entry %d: %w", at.AuxIndex, err)
	}

	p.applied.state = state
	return len(data), nil
}

// ViewState calls f with the state of a bound partition, loading it if necessary.
// It cannot fail once it has succeeded.
func (p *Partition) ViewState(f func(*State)) error {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
	if a.state == nil {
		if err := p.load(0); err != nil {
			return p.fetchError(err, 0, 0)
		}
	}
	f(a.state)
	return nil
}

// Features returns the features (queues, groups and so on) that have state in the partition. For an
// idle partition without any, it reads only the snapshot, once.
func (p *Partition) Features() (ids []ext.ID, err error) {
	a := &p.applied
	a.Lock()
	defer a.Unlock()

	// A partition's first command writes a snapshot, so the snapshot's format shows whether there is state to load.
	if log := p.group.Log(); a.state == nil && !a.plain && log.Position().AuxIndex != 0 {
		data, err := log.ReadAux(log.Position().AuxIndex)
		if err != nil {
			return nil, err
		}
		if a.plain = len(data) == 0 || data[0] != snapshotMachines; !a.plain {
			if err := p.load(0); err != nil {
				return nil, err
			}
		}
	}

	if a.state != nil {
		for id, m := range a.state.machines {
			if m != nil {
				ids = append(ids, ext.ID(id))
			}
		}
	}
	return ids, nil
}

// FirstIndex is the index of a group's initial configuration, at which the logs of its original
// replicas start.
const FirstIndex = 1

// RebuildSnapshot recomputes a log's newest snapshot from an older one and the entries.
func RebuildSnapshot(log *storage.Log, at storage.LogPosition, incarnation storage.Incarnation) ([]byte, error) {
	state, err := olderState(log, at, incarnation)
	if err != nil {
		return nil, err
	}

	for i := max(state.index, at.StartIndex) + 1; i <= at.AuxIndex; {
		entries, err := log.Entries(i, at.AuxIndex+1, replayBytes)
		if err != nil {
			return nil, fmt.Errorf("topic: replay entry %d: %w", i, err)
		}
		for _, e := range entries {
			state.term = e.Term
			state.Apply(e.Index, e.Kind, e.Data)
		}
		i += storage.Index(len(entries))
	}
	return state.AppendSnapshot(nil), nil
}

// olderState returns the newest readable state before the newest snapshot from which the log
// can be replayed.
func olderState(log *storage.Log, at storage.LogPosition, incarnation storage.Incarnation) (*State, error) {
	all, err := log.Asides()
	if err != nil {
		return nil, err
	}
	for _, i := range slices.Backward(all) {
		if i >= at.AuxIndex || i < at.StartIndex {
			continue // not older, or the entries that follow it are trimmed
		}

		data, err := log.ReadAux(i)
		if err != nil {
			continue // an older one may be intact
		}
		if state, err := ReadSnapshot(data, incarnation); err == nil && state.index == i {
			return state, nil
		}
	}

	// The empty state will do only if the log has every entry.
	if at.StartIndex > FirstIndex {
		return nil, fmt.Errorf("topic: the log is trimmed up to entry %d and has no older snapshot", at.StartIndex)
	}
	return NewState(incarnation), nil
}

// CheckSnapshot validates a snapshot and returns the index it was taken at.
func CheckSnapshot(data []byte, incarnation storage.Incarnation) (storage.Index, error) {
	state, err := ReadSnapshot(data, incarnation)
	if err != nil {
		return 0, err
	}
	return state.index, nil
}
