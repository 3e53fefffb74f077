package stores

import (
	"context"

	"github.com/stelelog/stele/internal/codec"
	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/storage"
)

// offsetBits leaves room for a million commands a second during eight years.
const offsetBits = 48

// Revision numbers a command. Revisions are positive and rise with the log, also where a
// forced recovery or a restore has reused offsets.
func Revision(epoch uint32, offset storage.Offset) uint64 {
	return uint64(epoch)<<offsetBits + uint64(offset) + 1
}

// EpochOf returns the part of a revision that rises after a forced recovery or a restore.
func EpochOf(revision uint64) uint32 { return uint32(revision >> offsetBits) }

// epoch returns the epoch of the store's next revision.
func (h *Handle) epoch(ctx context.Context) (uint32, error) {
	response, err := h.call(ctx, request{op: opEpoch}, Read{Size: SizeSmall})
	if err != nil {
		return 0, calls.ReadError(err)
	}
	d := codec.NewDecoder(response, errMalformed)
	epoch := d.Uvarint32()
	return epoch, d.End()
}
