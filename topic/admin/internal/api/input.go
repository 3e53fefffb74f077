package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/stelelog/stele"
)

// An Input says what a line of a request to produce is.
type Input string

// The inputs. The zero value means InputLines.
const (
	InputLines Input = "lines" // a value, or a key and a value
	InputJSON  Input = "json"  // a RecordLine; see ParseRecord
)

// Check returns an error unless the input is known, and goes with a key separator, which may be empty.
func (in Input) Check(separator string) error {
	switch {
	case in != "" && in != InputLines && in != InputJSON:
		return fmt.Errorf("input %q: want lines or json", in)
	case in == InputJSON && separator != "":
		return errors.New("key-separator does not go with JSON input, whose records have their keys")
	}
	return nil
}

// byteOrderMark begins a file that Windows has saved, and so any line of files that were concatenated.
const byteOrderMark = "\ufeff"

// IsBlank reports whether a line of JSON input holds nothing, and is ignored.
func IsBlank(text []byte) bool { return len(bytes.Trim(text, byteOrderMark+" \t\r\n")) == 0 }

// ParseRecord returns the record of a RecordLine, and ignores its partition and offset. Without a timestamp,
// the record's is zero.
//
// It is strict, because any other JSON would pass for a tombstone, and delete its key.
func ParseRecord(text []byte) (stele.Record, error) {
	// The decoder would replace such bytes.
	if !utf8.Valid(text) {
		return stele.Record{}, errors.New("it is not UTF-8: put binary data in key64 or value64")
	}

	var line struct {
		RecordLine
		Timestamp *int64 `json:"timestamp"`
	}
	d := json.NewDecoder(bytes.NewReader(bytes.TrimPrefix(text, []byte(byteOrderMark))))
	d.DisallowUnknownFields()
	if err := d.Decode(&line); err != nil {
		return stele.Record{}, fmt.Errorf("want a JSON object with key, value, headers or timestamp: %v", err)
	}
	if _, err := d.Token(); err != io.EOF {
		return stele.Record{}, errors.New("unexpected data after the JSON object")
	}
	if line.isAmbiguous() {
		return stele.Record{}, errors.New("a key or value is given both as text and in base64")
	}

	raw := line.Raw()
	if raw.Key == nil && raw.Value == nil && raw.Headers == nil && line.Timestamp == nil {
		return stele.Record{}, errors.New("want a JSON object with key, value, headers or timestamp")
	}

	record := stele.Record{
		Key:     raw.Key,
		Value:   raw.Value,
		Headers: raw.Headers,
	}
	if line.Timestamp != nil {
		record.Timestamp = time.UnixMilli(*line.Timestamp)
	}
	return record, nil
}

// isAmbiguous reports whether l has a key or value in both of its forms.
func (l RecordLine) isAmbiguous() bool {
	inHeader := slices.ContainsFunc(l.Headers, func(h Header) bool {
		return (h.Key != "" && h.Key64 != nil) || (h.Value != nil && h.Value64 != nil)
	})
	return inHeader || (l.Key != nil && l.Key64 != nil) || (l.Value != nil && l.Value64 != nil)
}
