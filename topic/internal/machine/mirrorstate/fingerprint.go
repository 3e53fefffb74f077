package mirrorstate

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/record"
)

// From cluster version 11, a source tells a record's fingerprint, which spares a far sender the download of its batch.
//
//	request   version (1) | 11 (fingerprint) | offset
//	response  fingerprint

// Fingerprint tells a record from another that was given the same offset. It is never 0, and is stored, so it must not change.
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

	first, _ := batch.Split(batches)
	var it batch.Records
	for it.Reset(first); it.Next(); {
		if it.Offset() == offset && !isPlaceholder(it.Record()) {
			return Fingerprint(it.Record()), nil
		}
	}
	return 0, it.Err()
}

// isPlaceholder reports whether a repair has put r in the place of a damaged record.
func isPlaceholder(r *record.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h record.Header) bool { return h.Key == batch.HeaderLost })
}

func encodeFingerprint(offset storage.Offset) []byte {
	return codec.AppendUvarints(begin(opFingerprint), offset)
}

// Fingerprint is FingerprintIn for a record of the partition. It needs TakesReports.
func (r Remote) Fingerprint(ctx context.Context, offset storage.Offset) (uint64, error) {
	response, err := r.Host.Call(ctx, r.request(encodeFingerprint(offset)))
	if err != nil {
		return 0, err
	}
	d := codec.NewDecoder(response, errMalformed)
	return d.Uvarint(), d.End()
}

func serveFingerprint(l ext.Leader, d *codec.Decoder) ([]byte, error) {
	offset := storage.Offset(d.UvarintMax(math.MaxInt64))
	if err := d.End(); err != nil {
		return nil, err
	}

	batches, err := l.Fetch(offset, 1)
	fingerprint, err := FingerprintIn(batches, offset, err)
	return binary.AppendUvarint(nil, fingerprint), err
}
