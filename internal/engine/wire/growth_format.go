package wire

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/storage"
)

// A LogEnd is the physical end of a log.
type LogEnd struct {
	Segment storage.Index // the first entry of the last segment
	Bytes   int64         // the size of that segment
}

const logEndSize = 16

func (e LogEnd) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(b, uint64(e.Segment))
	return binary.LittleEndian.AppendUint64(b, uint64(e.Bytes))
}

func readLogEnd(b []byte) LogEnd {
	return LogEnd{
		Segment: storage.Index(binary.LittleEndian.Uint64(b)),
		Bytes:   readSize(b[8:]),
	}
}

// readSize reads a number of bytes. It is capped far above any real one, so that sums of sizes do not overflow.
func readSize(b []byte) int64 { return int64(min(binary.LittleEndian.Uint64(b), math.MaxInt64>>16)) }

// EncodeGrowthRequest asks how much a replica's log has grown since it ended at last.
func EncodeGrowthRequest(a Address, requester storage.ReplicaID, last LogEnd) []byte {
	return last.append(binary.LittleEndian.AppendUint64(a.Append(nil, 0), uint64(requester)))
}

// DecodeGrowthRequest reads the part of a request that follows the address.
func DecodeGrowthRequest(body []byte) (requester storage.ReplicaID, last LogEnd, err error) {
	if len(body) != 8+logEndSize {
		return 0, LogEnd{}, Malformed("log growth request of %d bytes", len(body))
	}
	return storage.ReplicaID(binary.LittleEndian.Uint64(body)), readLogEnd(body[8:]), nil
}

// Growth is the response to MethodGrowth.
type Growth struct {
	End   LogEnd
	Bytes int64 // appended since the end in the request
}

// Encode returns the whole response.
func (g Growth) Encode() []byte {
	return binary.LittleEndian.AppendUint64(g.End.append(ResponseHead(logEndSize+8)), uint64(g.Bytes))
}

// DecodeGrowth reads the body of a response.
func DecodeGrowth(body []byte) (Growth, error) {
	if len(body) != logEndSize+8 {
		return Growth{}, Malformed("log growth response of %d bytes", len(body))
	}
	return Growth{End: readLogEnd(body), Bytes: readSize(body[logEndSize:])}, nil
}
