package topic

import "encoding/binary"

// appendChecked is AppendBatch for a batch that this process built for this
// partition, and which is therefore not decoded again.
func (p *Partition) appendChecked(b Batch, call joined) error {
	call.count = int(b.Count())
	if now := p.cfg.Clock.Now().UnixMilli(); b.Stamp() != now { // it was signed with the one that it has
		b.setStamp(now)
	}
	return p.batches.enqueue(b.data, len(b.data), call)
}

// size is that of a checked batch that more may follow.
func (b Batch) size() int { return int(binary.LittleEndian.Uint32(b.data[offLength:])) }
