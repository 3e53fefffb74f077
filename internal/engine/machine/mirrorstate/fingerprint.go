package mirrorstate

import (
	"context"
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// From cluster version 11, a source tells a record's fingerprint, which spares a far sender the download of its batch.
//
//	request   version (1) | 11 (fingerprint) | offset
//	response  fingerprint

// A Fingerprinter is batch.FingerprintIn, which is in a higher layer.
type Fingerprinter func(batches []byte, offset storage.Offset, readErr error) (uint64, error)

func encodeFingerprint(offset storage.Offset) []byte {
	return codec.AppendUvarints(begin(opFingerprint), offset)
}

// Fingerprint is a Fingerprinter's result for a record of the partition. It needs TakesReports.
func (r Remote) Fingerprint(ctx context.Context, offset storage.Offset) (uint64, error) {
	response, err := r.Host.Call(ctx, r.request(encodeFingerprint(offset)))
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
	fingerprint, err := s.fingerprint(batches, offset, err)
	return binary.AppendUvarint(nil, fingerprint), err
}
