package topic

import (
	"encoding/binary"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/fanstate"
	"github.com/stelelog/stele/topic/internal/groupstate"
	"github.com/stelelog/stele/topic/internal/lease"
	"github.com/stelelog/stele/topic/internal/relay"
	"github.com/stelelog/stele/topic/internal/txnstate"
)

// machineDecoder returns the decoder of a feature's state, or nil if this build
// does not have the feature.
func machineDecoder(id ext.ID) ext.Decoder {
	switch id {
	case ext.Fanout:
		return fanstate.Decode
	case ext.Groups:
		return groupstate.Decode
	case ext.Transactions:
		return txnstate.Decode
	case ext.Compaction:
		return compact.Decode
	case ext.Queues:
		return lease.Decode
	case ext.Relay:
		return relay.Decode
	}
	return nil
}

// machines holds a partition's feature state. An element is nil until the
// feature's first command.
type machines [ext.MaxID + 1]ext.Machine

// A side file of format 4 puts feature state in front of one of the other formats:
//
//	byte     format   4
//	uvarint  number of machines, at least 1, and for each, by rising id
//	           byte     feature id
//	           uvarint  length
//	                    state
//	         the rest of the partition's state, from its own format byte
const snapshotMachines = 4

func (ms *machines) count() (n int) {
	for _, m := range ms {
		if m != nil {
			n++
		}
	}
	return n
}

func (ms *machines) append(buf []byte) []byte {
	if ms.count() == 0 {
		return buf
	}
	buf = binary.AppendUvarint(append(buf, snapshotMachines), uint64(ms.count()))
	for id, m := range ms {
		if m != nil {
			buf = codec.AppendBytes(append(buf, byte(id)), m.Append(nil))
		}
	}
	return buf
}

// readMachines decodes the feature state of a side file, if it has any.
func readMachines(data []byte) (ms machines, rest []byte, err error) {
	if len(data) == 0 || data[0] != snapshotMachines {
		return ms, data, nil
	}
	d := codec.NewDecoder(data[1:], errCorruptSnapshot)
	var last ext.ID
	for range d.UvarintMax(uint64(ext.MaxID)) {
		id, state := ext.ID(d.Byte()), d.Bytes(storage.MaxAux)
		if id <= last || machineDecoder(id) == nil || len(state) == 0 {
			return ms, nil, fmt.Errorf("%w: feature %d", errCorruptSnapshot, id)
		}
		if ms[id], err = machineDecoder(id)(state); err != nil {
			return ms, nil, fmt.Errorf("%w: %w", errCorruptSnapshot, err)
		}
		last = id
	}
	if last == 0 {
		d.Failf("no features")
	}
	rest = d.Rest()
	return ms, rest, d.End()
}

func newCommand(incarnation storage.Incarnation, id ext.ID, command []byte, now time.Time) []byte {
	b := newBatch(kindCommand, BatchInfo{Incarnation: incarnation}, append([]byte{byte(id)}, command...))
	b.setStamp(now.UnixMilli())
	return b.data
}

// feature returns the feature of a command, or 0 for any other batch.
func (b Batch) feature() ext.ID {
	if len(b.data) <= offFeature || b.Kind() != kindCommand {
		return 0
	}
	return ext.ID(b.data[offFeature])
}

func (b Batch) checkCommand() error {
	if b.Count() != 0 || b.recordsSize() != 0 || b.Codec() != CodecNone || machineDecoder(b.feature()) == nil {
		return corrupt("command of feature %d with %d records", b.feature(), b.Count())
	}
	return nil
}

// machine returns a feature's state, or a new initial state that is not stored.
func (s *partitionState) machine(id ext.ID) ext.Machine {
	if m := s.machines[id]; m != nil {
		return m
	}
	m, _ := machineDecoder(id)(nil) // no bytes are always valid
	return m
}

// applyCommand gives every command the same verdict, so that a log can be checked
// without the machines. The first command writes a side file, which tells a
// restarted leader that it has state to load.
func (s *partitionState) applyCommand(b Batch) decision {
	d := decision{verdict: storage.VerdictControl, base: s.next, err: s.closing.refuses()}
	if d.err != nil {
		return d
	}
	id := b.feature()
	d.snapshot = s.machines.count() == 0
	s.machines[id] = s.machine(id)
	e := ext.Entry{Term: s.term, Index: s.index, Next: s.next, Stamp: b.Stamp(), Groups: s.machines[ext.Groups]}
	d.value, d.err = s.machines[id].Apply(e, b.data[offFeature+1:])
	return d
}

// holdOffset returns the first offset that a feature still needs.
func (s *partitionState) holdOffset() storage.Offset {
	hold := ext.NoHold
	for _, m := range s.machines {
		if m != nil {
			hold = min(hold, m.Hold())
		}
	}
	return hold
}

// knownHold is holdOffset without I/O. Apply enforces a hold that is not loaded yet.
func (p *Partition) knownHold() storage.Offset {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
	if a.state == nil {
		return ext.NoHold
	}
	return a.state.holdOffset()
}

// viewState calls f with the state of a bound partition, loading it if necessary.
// It cannot fail once it has succeeded.
func (p *Partition) viewState(f func(*partitionState)) error {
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

// features returns the features that have state. For an idle partition without
// any, it reads only the side file, once.
func (p *Partition) features() (ids []ext.ID, err error) {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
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
