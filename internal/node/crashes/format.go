package crashes

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/health/problem"
)

// The file is little-endian. Releases that do not know it leave it alone.
//
//	offset  size
//	0       1     version, 1
//	1       4     crashes in a row
//	5       8     the start after the first of them, in Unix seconds
//	13      8     the start after the last
//	21      4     CRC-32C of the bytes above
const (
	version  = 1
	fileSize = 25
)

var errMalformed = errors.New("malformed record of crashes")

func encode(facts problem.Progress) []byte {
	order := binary.LittleEndian
	b := order.AppendUint32([]byte{version}, uint32(facts.Failures))
	b = order.AppendUint64(b, uint64(facts.FirstFailure.Unix()))
	b = order.AppendUint64(b, uint64(facts.LastFailure.Unix()))
	return order.AppendUint32(b, codec.Checksum(b))
}

func decode(b []byte) (problem.Progress, error) {
	order := binary.LittleEndian
	if len(b) != fileSize || b[0] != version || order.Uint32(b[21:]) != codec.Checksum(b[:21]) {
		return problem.Progress{}, errMalformed
	}

	return problem.Progress{
		Failures:     int(order.Uint32(b[1:])),
		FirstFailure: time.Unix(int64(order.Uint64(b[5:])), 0),
		LastFailure:  time.Unix(int64(order.Uint64(b[13:])), 0),
	}, nil
}
