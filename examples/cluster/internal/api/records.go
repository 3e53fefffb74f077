package api

import (
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/stelelog/stele"
)

// RecordLine is the JSON form of a record. A key or value that is not UTF-8 is sent in base64,
// and a null one is omitted.
type RecordLine struct {
	Partition uint32  `json:"partition"`
	Offset    int64   `json:"offset"`
	Timestamp int64   `json:"timestamp"` // ms since 1970 UTC
	Key       *string `json:"key,omitempty"`
	Key64     []byte  `json:"key64,omitempty"`
	Value     *string `json:"value,omitempty"`
	Value64   []byte  `json:"value64,omitempty"`
}

// LineOf returns the line of a record.
func LineOf(partition uint32, at stele.Offset, r *stele.Record) RecordLine {
	l := RecordLine{Partition: partition, Offset: int64(at), Timestamp: r.Timestamp.UnixMilli()}
	l.Key, l.Key64 = TextOrBytes(r.Key)
	l.Value, l.Value64 = TextOrBytes(r.Value)
	return l
}

// LastLine ends a response with records.
type LastLine struct {
	Next    *int64 `json:"next"` // the offset at which to continue
	Error   string `json:"error,omitempty"`
	Outcome string `json:"outcome,omitempty"`
}

// Result is the result of producing one record.
type Result struct {
	At  stele.Position
	Err error
}

func TextOrBytes(b []byte) (*string, []byte) {
	if b == nil {
		return nil, nil
	}
	if s := string(b); utf8.ValidString(s) {
		return &s, nil
	}
	return nil, b
}

// OffsetHeader is the HTTP header with the first offset of a response.
const OffsetHeader = "Stele-Offset"

// ParseFrom reads start, end or an offset.
func ParseFrom(s string) (stele.Start, error) {
	switch s {
	case "", "start":
		return stele.FromStart(), nil
	case "end":
		return stele.FromEnd(), nil
	}
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 0 {
		return stele.Start{}, fmt.Errorf("from %q: want start, end or an offset from 0", s)
	}
	return stele.FromOffset(stele.Offset(n)), nil
}
