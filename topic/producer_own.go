package topic

import "encoding/binary"

// appendOwn is AppendBatch for a batch of records that this process has built
// for this partition: it is not decoded again.
func (p *Partition) appendOwn(b Batch, done func(Ack)) error {
	return p.appendChecked(b, joined{done: done})
}

// appendChecked is appendOwn with all of a call's callbacks.
func (p *Partition) appendChecked(b Batch, call joined) error {
	call.count = int(b.Count())
	if now := p.cfg.Clock.Now().UnixMilli(); b.Stamp() != now { // it was signed with the one that it has
		b.setStamp(now)
	}
	return p.batches.enqueue(b.data, len(b.data), call)
}

// size is that of a checked batch that more may follow.
func (b Batch) size() int { return int(binary.LittleEndian.Uint32(b.data[offLength:])) }
