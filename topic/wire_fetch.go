package topic

import (
	"encoding/binary"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// fetchCall is a FetchRequest to another node.
type fetchCall struct {
	partition.FetchRequest
	waitMillis uint32
}

func encodeFetch(a address, c fetchCall) []byte {
	b := a.Append(make([]byte, 0, wire.AddressSize+24), 0)
	b = wire.AppendOffset(b, c.From)
	b = wire.AppendOffset(b, c.Seen)
	b = binary.LittleEndian.AppendUint32(b, uint32(c.MaxBytes))
	return binary.LittleEndian.AppendUint32(b, c.waitMillis)
}

func decodeFetch(body []byte) (c fetchCall, err error) {
	if len(body) != 24 {
		return c, wire.Malformed("fetch of %d bytes", len(body))
	}
	c.From = wire.ReadOffset(body)
	c.Seen = wire.ReadOffset(body[8:])
	size := binary.LittleEndian.Uint32(body[16:])
	c.MaxBytes = int(min(size, maxFetchBytes))
	c.waitMillis = binary.LittleEndian.Uint32(body[20:])
	if c.From < 0 || c.Seen < 0 || size == 0 {
		return c, wire.Malformed("fetch of %d bytes from %d after %d", size, c.From, c.Seen)
	}
	return c, nil
}

// fetchedHead is the size of a fetch's response before the batches.
const fetchedHead = wire.HeadSize + 24

// putFetched writes the head of a response into the first fetchedHead bytes.
func putFetched(b []byte, f partition.Fetched) {
	b[0], b[1] = wire.Version, wire.CodeNone
	binary.LittleEndian.PutUint64(b[2:], uint64(f.Start))
	binary.LittleEndian.PutUint64(b[10:], uint64(f.HighWatermark))
	binary.LittleEndian.PutUint64(b[18:], uint64(f.Next))
}

// decodeFetched borrows the batches, which it does not look at. Errors of the
// answer itself are of a read: nothing happened.
func decodeFetched(resp []byte) (f partition.Fetched, err error) {
	body, err := request.DecodeResponse(resp)
	if err != nil {
		return f, err
	}
	if len(body) < 24 {
		return f, raftlog.Retry(wire.Malformed("fetched in %d bytes", len(body)))
	}
	f.Start, f.HighWatermark, f.Next = wire.ReadOffset(body), wire.ReadOffset(body[8:]), wire.ReadOffset(body[16:])
	f.Data = body[24:]
	if f.Start < 0 || f.Next < f.Start || f.Next > f.HighWatermark {
		return partition.Fetched{}, raftlog.Retry(wire.Malformed("fetched up to %d of [%d, %d)", f.Next, f.Start, f.HighWatermark))
	}
	return f, nil
}
