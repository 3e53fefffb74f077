package fetch

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"strings"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A cursor is cursorPrefix followed by the unpadded base64url encoding of:
//
//	for each topic
//	  uvarint, bytes  name
//	  16 bytes        incarnation
//	  uvarint         partitions, followed by a tap.Position for each
//	4 bytes           CRC-32C of the above, little-endian
const cursorPrefix = "v1."

var errCursor = errors.New("malformed cursor")

// Progress is the position in one topic.
type Progress struct {
	Name        string
	Incarnation storage.Incarnation
	Positions   []ext.Position
}

// FormatCursor returns the text of a scan.Cursor.
func FormatCursor(topics []*Progress) string {
	var b []byte
	for _, t := range topics {
		b = append(codec.AppendBytes(b, t.Name), t.Incarnation[:]...)
		b = binary.AppendUvarint(b, uint64(len(t.Positions)))
		for _, p := range t.Positions {
			b = ext.AppendPosition(b, p)
		}
	}
	return cursorPrefix + base64.RawURLEncoding.EncodeToString(binary.LittleEndian.AppendUint32(b, codec.Checksum(b)))
}

// ParseCursor decodes the result of FormatCursor, which has at least one topic.
func ParseCursor(c string) (topics []*Progress, err error) {
	text, ok := strings.CutPrefix(c, cursorPrefix)
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	n := len(b) - 4
	if !ok || err != nil || n <= 0 || binary.LittleEndian.Uint32(b[n:]) != codec.Checksum(b[:n]) {
		return nil, errCursor
	}

	d := codec.NewDecoder(b[:n], errCursor)
	for d.Len() > 0 {
		t := &Progress{Name: d.String(n)}
		d.Fill(t.Incarnation[:])
		for range d.CountMax(metastore.MaxPartitions, 1) {
			t.Positions = append(t.Positions, ext.ReadPosition(&d))
		}
		topics = append(topics, t)
	}
	if d.Failed() {
		return nil, errCursor
	}
	return topics, nil
}
