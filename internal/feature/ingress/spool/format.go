package spool

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/storage"
)

// A segment is named <stream>-<number>.log, in hexadecimal. The number exceeds every
// sequence in earlier segments. It holds frames followed by zeros. Each sync writes one
// frame, so a crash can tear only the last. Integers are little-endian.
//
//	offset size
//	     0    1  version  1
//	     1    4  n        size of the items
//	     5    4  CRC-32C of the items
//	     9    4  CRC-32C of the above, seeded with the segment's number plus the frame's offset
//	    13    n  items    see copystate.Item; one without a batch settles its target through its mark
const (
	version     = 1
	frameHeader = 13
)

var errFormat = errors.New("unsupported or malformed ingress data")

func segmentName(stream storage.Incarnation, number uint64) string {
	return fmt.Sprintf("%x-%016x.log", stream[:], number)
}

func parseName(name string) (stream storage.Incarnation, number uint64, ok bool) {
	var id []byte
	_, _ = fmt.Sscanf(name, "%x-%x.log", &id, &number) // checked by formatting it again
	copy(stream[:], id)
	return stream, number, name == segmentName(stream, number)
}

// A placed is a stored item with the offset of its batch in a segment.
type placed struct {
	copystate.Item
	offset int
}

// encodeFrame returns the frame of items at an offset of a segment.
func encodeFrame(number uint64, offset int, items []copystate.Item) (frame []byte, places []placed) {
	size := frameHeader
	for i := range items {
		size += len(items[i].Batch) + diskOverhead
	}

	frame = make([]byte, frameHeader, size)
	for _, item := range items {
		frame = item.Append(frame)
		places = append(places, placed{item, offset + len(frame) - len(item.Batch)})
	}

	frame[0] = version
	binary.LittleEndian.PutUint32(frame[1:], uint32(len(frame)-frameHeader))
	binary.LittleEndian.PutUint32(frame[5:], codec.Checksum(frame[frameHeader:]))
	binary.LittleEndian.PutUint32(frame[9:], headerSum(number, offset, frame))
	return frame, places
}

func headerSum(number uint64, offset int, frame []byte) uint32 {
	return codec.UpdateChecksum(uint32(number)+uint32(offset), frame[:9])
}

// frameAt returns the items of an intact frame at an offset, or nil.
func frameAt(number uint64, data []byte, offset int) []byte {
	b := data[offset:]
	if len(b) < frameHeader || b[0] == 0 || headerSum(number, offset, b) != binary.LittleEndian.Uint32(b[9:]) {
		return nil
	}
	body := b[frameHeader:]
	n := binary.LittleEndian.Uint32(b[1:])
	if uint64(n) > uint64(len(body)) || codec.Checksum(body[:n]) != binary.LittleEndian.Uint32(b[5:]) {
		return nil
	}
	return body[:n]
}

// contents is what a segment holds.
type contents struct {
	items []placed
	end   int  // of the last intact frame
	gaps  bool // corrupt bytes precede an intact frame
	torn  bool // something other than zeros follows end
}

// decodeSegment finds all intact frames, also those after a corrupt one.
func decodeSegment(number uint64, data []byte) (c contents, err error) {
	for at := 0; at < len(data); {
		body := frameAt(number, data, at)

		// A corrupt header gives no length, so the next frame is searched for byte by byte.
		if body == nil {
			c.torn = c.torn || data[at] != 0
			at++
			continue
		}
		if data[at] != version {
			return c, fmt.Errorf("%w: version %d, want %d", errFormat, data[at], version)
		}

		c.gaps = c.gaps || at != c.end
		c.torn = false
		c.end = at + frameHeader + len(body)

		for d := codec.NewDecoder(body, errFormat); d.Len() > 0; {
			item := copystate.ReadItem(&d)
			if d.Failed() {
				return c, d.Err()
			}
			c.items = append(c.items, placed{item, c.end - d.Len() - len(item.Batch)})
		}
		at = c.end
	}
	return c, nil
}
