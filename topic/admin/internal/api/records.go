package api

import (
	"cmp"
	"regexp"
	"unicode/utf8"

	"github.com/stelelog/stele"
)

// RecordLine is a record as it travels. A key or value that is not UTF-8 goes
// as base64 instead; one that is null goes not at all.
type RecordLine struct {
	Partition uint32  `json:"partition"`
	Offset    int64   `json:"offset"`
	Timestamp int64   `json:"timestamp"` // ms since 1970 UTC
	Key       *string `json:"key,omitempty"`
	Key64     []byte  `json:"key64,omitempty"`
	Value     *string `json:"value,omitempty"`
	Value64   []byte  `json:"value64,omitempty"`

	Headers []Header `json:"headers,omitempty"`
}

// IsRecordLine reports whether a line begins as an encoded RecordLine does.
func IsRecordLine(line []byte) bool { return recordLineStart.Match(line) }

var recordLineStart = regexp.MustCompile(`^\{"partition":\d+,"offset":\d+,"timestamp":`)

// LineOf returns the line of a record.
func LineOf(partition uint32, at stele.Offset, r *stele.Record) RecordLine {
	return RawOf(partition, at, r).Line()
}

// Line returns the line of r.
func (r RawRecord) Line() RecordLine {
	l := RecordLine{Partition: r.Partition, Offset: r.Offset, Timestamp: r.Timestamp}
	l.Key, l.Key64 = TextOrBytes(r.Key)
	l.Value, l.Value64 = TextOrBytes(r.Value)

	for _, h := range r.Headers {
		header := Header{Key: h.Key}
		if !utf8.ValidString(h.Key) {
			header = Header{Key64: []byte(h.Key)}
		}
		header.Value, header.Value64 = TextOrBytes(h.Value)
		l.Headers = append(l.Headers, header)
	}
	return l
}

// Raw is the inverse of RawRecord.Line.
func (l RecordLine) Raw() RawRecord {
	var headers []stele.Header
	for _, h := range l.Headers {
		headers = append(headers, stele.Header{Key: cmp.Or(h.Key, string(h.Key64)), Value: bytesOf(h.Value, h.Value64)})
	}

	return RawRecord{
		Partition: l.Partition,
		Offset:    l.Offset,
		Timestamp: l.Timestamp,
		Key:       bytesOf(l.Key, l.Key64),
		Value:     bytesOf(l.Value, l.Value64),
		Headers:   headers,
	}
}

// bytesOf is the inverse of TextOrBytes.
func bytesOf(text *string, b []byte) []byte {
	if text != nil {
		return []byte(*text)
	}
	return b
}

// LastLine ends an answer of records.
type LastLine struct {
	Next    *int64 `json:"next"` // the offset to go on from
	Error   string `json:"error,omitempty"`
	Outcome string `json:"outcome,omitempty"`
	Code    string `json:"code,omitempty"`
}

// A StreamLine describes any line of a response that streams records. Each line has the fields of only one of its parts.
type StreamLine struct {
	RecordLine
	BatchLine
	LastLine
}

// InvalidRecord begins the sentence of a record that was refused for its own content. The
// other records of its batch are refused too, but with another sentence.
const InvalidRecord = "invalid record: "

// Result is what became of one record.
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

// OffsetHeader says where an answer of records begins.
const OffsetHeader = "Stele-Offset"
