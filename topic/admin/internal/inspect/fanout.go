package inspect

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic"
)

// attachment is what decides whether a child topic appends a batch from its parent.
type attachment struct {
	revision, epoch uint64
	open            bool
	position        [3]uint64
}

// command follows the commands (kind 8) of fan-out (feature 6): sync (1) and advance (2).
func (a *attachment) command(data []byte) {
	if len(data) < 83 || data[17] != 8 || data[80] != 6 {
		return
	}
	switch d := codec.NewDecoder(data[83:], topic.ErrCorruptBatch); data[82] {
	case 1:
		revision := d.Uvarint()
		epoch := d.Uvarint()
		if revision > a.revision {
			a.revision = revision
			a.open = epoch != 0
			if a.open && epoch != a.epoch {
				a.epoch = epoch
				a.position = [3]uint64{}
			}
		}
	case 2:
		a.advance(d.Rest())
	}
}

// admit reports whether a batch is appended. One from a parent has format 2 and clause 4.
func (a *attachment) admit(data []byte) bool {
	return data[16] != 2 || data[80] != 4 || a.advance(data[82:])
}

func (a *attachment) advance(span []byte) bool {
	d := codec.NewDecoder(span, topic.ErrCorruptBatch)
	position := func() [3]uint64 { return [3]uint64{d.Uvarint(), d.Uvarint(), d.Uvarint()} }
	if !a.open || d.Uvarint() != a.epoch || position() != a.position {
		return false
	}
	a.position = position()
	return true
}
