package batch

import (
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Fingerprint tells a record from another that was given the same offset. It is never 0, and
// mirrors store it, so it must not change.
func Fingerprint(r *record.Record) uint64 {
	sum := codec.UpdateChecksum(codec.Checksum(r.Key), r.Value)
	return uint64(sum)<<32 | uint64(uint32(r.Timestamp.UnixMilli())<<1) | 1
}

// FingerprintIn returns the fingerprint of the record at an offset, given the result of a read from there. It returns 0 if
// the record is gone.
func FingerprintIn(batches []byte, offset storage.Offset, readErr error) (uint64, error) {
	if gone, ok := errors.AsType[*record.OutOfRangeError](readErr); ok && gone.Start > offset {
		return 0, nil
	}
	if readErr != nil || len(batches) == 0 {
		return 0, readErr
	}

	first, _ := Split(batches)
	var it Records
	for it.Reset(first); it.Next(); {
		if it.Offset() == offset && !isPlaceholder(it.Record()) {
			return Fingerprint(it.Record()), nil
		}
	}
	return 0, it.Err()
}

// ScanFingerprints calls visit for each record of verified batches. The headers are borrowed until it returns.
func ScanFingerprints(batches []byte, visit func(offset storage.Offset, fingerprint uint64, headers []record.Header)) error {
	var it Records
	for len(batches) > 0 {
		var b Batch
		b, batches = Split(batches)
		for it.Reset(b); it.Next(); {
			visit(it.Offset(), Fingerprint(it.Record()), it.Record().Headers)
		}
		if err := it.Err(); err != nil {
			return err
		}
	}
	return nil
}

// isPlaceholder reports whether a repair has put r in the place of a damaged record.
func isPlaceholder(r *record.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h record.Header) bool { return h.Key == HeaderLost })
}
