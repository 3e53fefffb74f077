package inspect

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// The compaction commands that matter here. Like replay, this file decodes them
// without the code that wrote them.
const (
	compactionBegin = 1
	compactionKeep  = 2
	compactionDrop  = 4
)

var errCompaction = errors.New("malformed compaction command")

// compactionOp returns the op and fields of a compaction command, or 0.
func compactionOp(entry []byte) (op byte, fields []byte) {
	const kind, feature = 8, 3
	if len(entry) < 83 || entry[17] != kind || entry[80] != feature {
		return 0, nil
	}
	return entry[82], entry[83:]
}

// readSurvivors reads the records below the start of a compacted log. Such a log
// starts with the Begin entry of the pass whose Keep entries hold them.
func (s *groupScan) readSurvivors(off *storage.Offline) error {
	for f, err := range off.Frames(s.st.Replica) {
		if err != nil {
			return err
		}
		op, fields := compactionOp(f.Payload)
		switch {
		case s.Compaction == 0 && op != compactionBegin:
			return nil
		case s.Compaction == 0:
			s.Compaction = uint64(f.Index)
			s.CompactedBelow = int64(f.BaseOffset)
			s.begun = true
		case op == compactionKeep:
			if err := s.keep(fields); err != nil {
				return fmt.Errorf("%s: entry %d: %w", s.st.Dir, f.Index, err)
			}
		}
		if s.HighWatermark == s.CompactedBelow {
			break
		}
	}

	if s.HighWatermark != s.CompactedBelow {
		return fmt.Errorf("%s: compacted records end at offset %d instead of %d", s.st.Dir, s.HighWatermark, s.CompactedBelow)
	}
	return nil
}

// keep takes the batches of a Keep command if it continues the pass.
func (s *groupScan) keep(fields []byte) error {
	d := codec.NewDecoder(fields, errCompaction)
	pass := d.Uvarint()
	from := d.Uvarint()
	_ = d.Uvarint()
	_ = d.Uvarint()
	_ = d.Uvarint()
	if pass != s.Compaction || int64(from) != s.HighWatermark {
		return d.Err()
	}

	for batches := d.Rest(); len(batches) > 0; {
		b, rest, err := topic.ReadBatch(batches)
		if err == nil {
			err = s.records(storage.VerdictData, b, b.BaseOffset())
		}
		if err != nil {
			return err
		}
		batches = rest
	}
	return d.Err()
}
