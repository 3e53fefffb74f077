package mirrorstate

import (
	"context"
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// From cluster version 11, a source tells a record's fingerprint, which spares a far sender the download of its batch.
//
//	request   version (1) | 11 (fingerprint) | offset
//	          version (1) | 13 (last fingerprint) | offset
//	response  fingerprint

// A scanner has the signature of batch.ScanFingerprints.
type scanner func(batches []byte, visit func(offset storage.Offset, fingerprint uint64, headers []record.Header)) error

func encodeFingerprint(offset storage.Offset) []byte {
	return codec.AppendUvarints(begin(opFingerprint), offset)
}

func encodeLastFingerprint(before storage.Offset) []byte {
	return codec.AppendUvarints(begin(opLastFingerprint), before)
}

// Fingerprint returns the result of batch.FingerprintIn for a record of the partition. It needs TakesReports.
func (r Remote) Fingerprint(ctx context.Context, offset storage.Offset) (uint64, error) {
	return r.askFingerprint(ctx, encodeFingerprint(offset))
}

// LastFingerprint returns the fingerprint of the last record that the partition has before an offset, or 0 if it has none
// there. It needs TakesReports.
func (r Remote) LastFingerprint(ctx context.Context, before storage.Offset) (uint64, error) {
	return r.askFingerprint(ctx, encodeLastFingerprint(before))
}

func (r Remote) askFingerprint(ctx context.Context, request []byte) (uint64, error) {
	response, err := r.Host.Call(ctx, r.request(request))
	if err != nil {
		return 0, err
	}
	d := codec.NewDecoder(response, errMalformed)
	return d.Uvarint(), d.End()
}

func (s *Server) serveFingerprint(d *codec.Decoder) ([]byte, error) {
	offset := storage.Offset(d.UvarintMax(math.MaxInt64))
	if err := d.End(); err != nil {
		return nil, err
	}

	batches, err := s.leader.Fetch(offset, 1)
	fingerprint, err := batch.FingerprintIn(batches, offset, err)
	return binary.AppendUvarint(nil, fingerprint), err
}

func (s *Server) serveLastFingerprint(d *codec.Decoder) ([]byte, error) {
	before := storage.Offset(d.UvarintMax(math.MaxInt64))
	if err := d.End(); err != nil {
		return nil, err
	}
	low, _, err := s.leader.Bounds()
	if err != nil {
		return nil, err
	}

	// Compaction leaves gaps of any length, so this is a binary search. A read in a gap returns the batch after it.
	var last uint64
	for high := before; low < high; {
		middle := low + (high-low)/2
		batches, err := s.leader.Fetch(middle, 1)
		if err != nil {
			return nil, err
		}

		err = s.scan(batches, func(offset storage.Offset, fingerprint uint64, _ []record.Header) {
			if offset >= middle && offset < before {
				last = fingerprint
				low = offset + 1
			}
		})
		if err != nil {
			return nil, err
		}
		if low <= middle { // there is no record from middle on
			high = middle
		}
	}
	return binary.AppendUvarint(nil, last), nil
}
