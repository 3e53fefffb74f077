package topic

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
)

// unreadRecords holds what Reader.Records has fetched and not yet yielded. It keeps its place inside
// a batch, so each batch is decompressed and decoded once, however many calls share it.
type unreadRecords struct {
	fetched  time.Time // zero before the first fetch
	batch    batch.Records
	batchEnd storage.Offset // the offset after the current batch
	rest     []byte         // the later batches
}

// fill takes a copy of the batches of a fetch. The records refer to it, and the caller may keep them.
func (u *unreadRecords) fill(batches []byte) {
	u.fetched = time.Now()
	u.rest = slices.Clone(batches)
}

// nextBatch starts on the next batch, and reports whether there is one.
func (u *unreadRecords) nextBatch() bool {
	if len(u.rest) == 0 {
		return false
	}

	var b batch.Batch
	b, u.rest = batch.Split(u.rest)
	u.batchEnd = b.BaseOffset() + storage.Offset(b.Count())
	u.batch.Detach() // the caller may keep the previous batch's records
	u.batch.Reset(b)
	return true
}

// discard drops the records, so that the next read fetches them again.
func (u *unreadRecords) discard() {
	u.batch.Stop()
	u.batchEnd = 0
	u.rest = nil
}
