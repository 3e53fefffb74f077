package wire

import (
	"encoding/binary"
	"time"

	"github.com/stelelog/stele/storage"
)

// EncodeAwait encodes a topic.await request, which requires cluster version 4. The
// response is that of topic.offsets.
//
//	offset size
//	     0   22  address   with version 1 and no flags
//	    22    8  offset    that the replica must end after
//	    30    4  wait      at most this long, in ms
func EncodeAwait(a Address, offset storage.Offset, wait time.Duration) []byte {
	return binary.LittleEndian.AppendUint32(AppendOffset(a.Append(nil, 0), offset), uint32(wait.Milliseconds()))
}

// DecodeAwait decodes the part of the request after the address.
func DecodeAwait(body []byte) (offset storage.Offset, wait time.Duration, err error) {
	if len(body) != 12 {
		return 0, 0, Malformed("await request of %d bytes", len(body))
	}
	return ReadOffset(body), time.Duration(binary.LittleEndian.Uint32(body[8:])) * time.Millisecond, nil
}
