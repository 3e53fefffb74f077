package api

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/quote"
)

// A Page is a part of a listing. If Cursor is not empty, there may be more, even after a page
// without items.
type Page[T any] struct {
	Items  []T    `json:"items"`
	Cursor string `json:"cursor,omitempty"`
	WithNote
}

// WithNote is the field of a response that explains a result that may surprise.
type WithNote struct {
	Note string `json:"note,omitempty"`
}

// Content is what a record or entry holds. Keys and values are encoded as in RecordLine.
type Content struct {
	Timestamp int64    `json:"timestamp,omitempty"` // ms since 1970 UTC
	Key       *string  `json:"key,omitempty"`
	Key64     []byte   `json:"key64,omitempty"`
	Value     *string  `json:"value,omitempty"`
	Value64   []byte   `json:"value64,omitempty"`
	Headers   []Header `json:"headers,omitempty"`
	Size      int      `json:"size"`          // of the whole value, in bytes
	Cut       bool     `json:"cut,omitempty"` // something was cut short
}

// A Header is a record's header. In a RecordLine, a key that is not UTF-8 is in Key64, and Key is empty.
type Header struct {
	Key     string  `json:"key"`
	Key64   []byte  `json:"key64,omitempty"`
	Value   *string `json:"value,omitempty"`
	Value64 []byte  `json:"value64,omitempty"`
}

// A Record is content with its position.
type Record struct {
	Partition uint32 `json:"partition"`
	Offset    int64  `json:"offset"`
	Content
}

// ContentOf copies a record, and returns about how many bytes that holds. Unless limit is 0, it
// cuts the key, the value, and all headers together to that many bytes each.
func ContentOf(r *stele.Record, limit int) (c Content, size int) {
	limit = cmp.Or(limit, math.MaxInt32)
	take := func(b []byte, limit int) (*string, []byte) {
		if len(b) > limit {
			for back := 0; back < utf8.UTFMax-1 && limit > 0 && !utf8.RuneStart(b[limit]); back++ {
				limit--
			}
			b = b[:limit]
			c.Cut = true
		}
		size += len(b)
		text, binary := TextOrBytes(b)
		return text, bytes.Clone(binary)
	}

	c.Size = len(r.Value)
	if !r.Timestamp.IsZero() {
		c.Timestamp = r.Timestamp.UnixMilli()
	}
	c.Key, c.Key64 = take(r.Key, limit)
	c.Value, c.Value64 = take(r.Value, limit)

	const overhead = 16 // so that empty headers count
	for _, h := range r.Headers {
		limit -= len(h.Key) + overhead
		if limit < 0 {
			c.Cut = true
			break
		}

		header := Header{Key: strings.Clone(h.Key)}
		header.Value, header.Value64 = take(h.Value, limit)
		c.Headers = append(c.Headers, header)
		limit -= len(h.Value)
		size += len(h.Key) + overhead
	}
	return c, size
}

// Time returns the timestamp, or the zero Time.
func (c Content) Time() time.Time {
	if c.Timestamp == 0 {
		return time.Time{}
	}
	return time.UnixMilli(c.Timestamp).UTC()
}

// KeyText and ValueText return text that is safe to show: see Printable.
func (c Content) KeyText() string { return display(c.Key, c.Key64) }
func (c Content) ValueText() string {
	if shown := len(c.Value64) + len(*cmp.Or(c.Value, new(string))); shown < c.Size {
		return fmt.Sprintf("%s… (%d bytes)", display(c.Value, c.Value64), c.Size)
	}
	return display(c.Value, c.Value64)
}

// ValueText is like Content.ValueText.
func (h Header) ValueText() string { return display(h.Value, h.Value64) }

func display(text *string, binary []byte) string {
	switch {
	case binary != nil:
		return strconv.Quote(string(binary))
	case text == nil:
		return "-"
	case *text == "" || *text == "-":
		return strconv.Quote(*text)
	}
	return Printable(*text)
}

// Printable formats a key, a value or a table's cell. It returns s, as a quoted Go string if a terminal
// cannot show it, so that the reader can tell an escape from a backslash. Do not use it for a command.
func Printable(s string) string {
	if quote.Terminal(s) == s {
		return s
	}
	return strconv.Quote(s)
}
