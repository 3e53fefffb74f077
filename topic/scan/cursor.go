package scan

import (
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
)

// A Cursor is a Reader's position in all its partitions, as opaque, URL-safe text.
// It is valid on every node of the cluster and in later releases.
type Cursor string

// StaleCursorError reports that a cursor belongs to another topic of the same name,
// usually one that was deleted and created again. Its outcome is Refused.
type StaleCursorError struct {
	Topic           string
	Cursor, Current storage.Incarnation
}

func (e *StaleCursorError) Error() string {
	return fmt.Sprintf("topic: %q was re-created: the cursor is for incarnation %v, not %v", e.Topic, e.Cursor, e.Current)
}

// Unwrap returns raftlog.ErrRefused.
func (e *StaleCursorError) Unwrap() error { return raftlog.ErrRefused }

// A cursor is cursorPrefix followed by the unpadded base64url encoding of:
//
//	for each topic
//	  uvarint, bytes  name
//	  16 bytes        incarnation
//	  uvarint         partitions, followed by a tap.Position for each
//	4 bytes           CRC-32C of the above, little-endian
const cursorPrefix = "v1."

var errCursor = errors.New("malformed cursor")

// progress is the position in one topic.
type progress struct {
	name        string
	incarnation storage.Incarnation
	positions   []ext.Position
}

func formatCursor(topics []*progress) Cursor {
	var b []byte
	for _, t := range topics {
		b = append(codec.AppendBytes(b, t.name), t.incarnation[:]...)
		b = binary.AppendUvarint(b, uint64(len(t.positions)))
		for _, p := range t.positions {
			b = ext.AppendPosition(b, p)
		}
	}
	return Cursor(cursorPrefix + base64.RawURLEncoding.EncodeToString(binary.LittleEndian.AppendUint32(b, codec.Checksum(b))))
}

func parseCursor(c Cursor) (topics []*progress, err error) {
	if c == "" {
		return nil, nil
	}

	invalid := c.invalid("the unmodified result of a reader's Cursor method, version 1")
	text, ok := strings.CutPrefix(string(c), cursorPrefix)
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	n := len(b) - 4
	if !ok || err != nil || n <= 0 || binary.LittleEndian.Uint32(b[n:]) != codec.Checksum(b[:n]) {
		return nil, invalid
	}

	d := codec.NewDecoder(b[:n], errCursor)
	for d.Len() > 0 {
		t := &progress{name: d.String(n)}
		d.Fill(t.incarnation[:])
		for range d.CountMax(metastore.MaxPartitions, 1) {
			t.positions = append(t.positions, ext.ReadPosition(&d))
		}
		topics = append(topics, t)
	}
	if d.Failed() {
		return nil, invalid
	}
	return topics, nil
}

func (c Cursor) invalid(allowed string) error {
	return &metastore.InvalidError{Field: "TopicReaderConfig.Cursor", Value: fmt.Sprintf("%.40q", c), Allowed: allowed}
}
