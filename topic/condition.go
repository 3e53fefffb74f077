package topic

import (
	"encoding/binary"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A ConflictError reports that a conditional append found the partition's end at
// another offset. Its records were not appended and never will be. The outcome is
// Refused.
type ConflictError struct {
	Expected storage.Offset // given by the caller
	Next     storage.Offset // the partition's end when the append was decided
}

func (e *ConflictError) Error() string {
	return fmt.Sprintf("topic: conflict: the next offset is %d, not %d", e.Next, e.Expected)
}

// Is matches raftlog.ErrRefused.
func (e *ConflictError) Is(target error) bool { return target == raftlog.ErrRefused }

func (b Batch) withCondition(next storage.Offset) Batch {
	return b.withClause(clauseCondition, binary.LittleEndian.AppendUint64(nil, uint64(next)))
}

// conflict returns a *ConflictError if b must not be appended at next.
//
// A conflicting batch consumes its sequence numbers and is remembered with the
// offset it was tested against. A delayed copy is thus refused in the same way,
// even if the partition has reached the expected offset since.
func (b Batch) conflict(next storage.Offset) error {
	if body := b.clause(clauseCondition); body != nil {
		if expected := storage.Offset(binary.LittleEndian.Uint64(body)); expected != next {
			return &ConflictError{Expected: expected, Next: next}
		}
	}
	return nil
}
