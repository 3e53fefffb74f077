package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// An Input says what a line of a request to produce is.
type Input string

// The inputs. The zero value means InputLines.
const (
	InputLines Input = "lines" // a value, or a key and a value
	InputJSON  Input = "json"  // a RecordLine; see ReadRecords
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

// These bound the headers that a request adds, because each of its records gets them.
const maxHeaders, maxHeadersBytes = 16, 4 << 10

// ParseHeaders returns the headers in a text of the form of a URL's query, sorted by name.
func ParseHeaders(query string) (all []stele.Header, _ error) {
	values, err := url.ParseQuery(query)
	if err != nil || len(values) > maxHeaders || len(query) > maxHeadersBytes {
		return nil, fmt.Errorf("headers: want up to %d of the form NAME=VALUE, in %d percent-encoded bytes", maxHeaders, maxHeadersBytes)
	}

	for _, name := range slices.Sorted(maps.Keys(values)) {
		if name == "" || len(values[name]) > 1 {
			return nil, fmt.Errorf("header %.80q: want a name that is not empty, and each name once", name)
		}
		all = append(all, stele.Header{Key: name, Value: []byte(values.Get(name))})
	}
	return all, nil
}

// byteOrderMark begins a file that Windows has saved, and so any line of files that were concatenated.
const byteOrderMark = "\ufeff"

// IsBlank reports whether a line of JSON input holds nothing, and is ignored.
func IsBlank(text []byte) bool { return len(bytes.Trim(text, byteOrderMark+" \t\r\n")) == 0 }

// ReadRecords calls each for the records that begin in a line of JSON input, with their JSON as one line. If a record
// continues after the line, as in the output of jq, it gets further lines from next, up to one that ends between
// records. Lines have no line feed, and next returns io.EOF after the last. An error of each ends the reading.
func ReadRecords(line []byte, next func() ([]byte, error), each func(stele.Record, []byte) error) error {
	if record, err := ParseRecord(line); err == nil { // most input has one record on each line
		return each(record, line)
	}

	lines := &lineFeeder{text: slices.Concat(bytes.TrimPrefix(line, []byte(byteOrderMark)), []byte("\n")), next: next}
	for d := json.NewDecoder(lines); !IsBlank(lines.text[d.InputOffset():]); {
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return fmt.Errorf("%s: %w", wantRecord, err)
		}
		record, err := ParseRecord(value)
		if err != nil {
			return err
		}

		var compact bytes.Buffer
		_ = json.Compact(&compact, value) // it is valid
		if err := each(record, compact.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

// A lineFeeder is a reader that gets another line only when all earlier ones have been read.
type lineFeeder struct {
	text []byte // the lines so far
	read int
	next func() ([]byte, error)
}

func (f *lineFeeder) Read(p []byte) (int, error) {
	if f.read == len(f.text) {
		line, err := f.next()
		if err != nil {
			return 0, err
		}
		if len(f.text)+len(line) >= MaxBody {
			return 0, fmt.Errorf("it does not end within %d bytes", MaxBody)
		}
		f.text = append(append(f.text, line...), '\n')
	}

	n := copy(p, f.text[f.read:])
	f.read += n
	return n, nil
}

const wantRecord = "want a JSON object with key, value, headers or timestamp"

// ParseRecord returns the record of a RecordLine, and ignores its partition and offset. Without a timestamp,
// the record's is zero.
//
// It is strict, because any other JSON would pass for a tombstone, and delete its key.
func ParseRecord(text []byte) (stele.Record, error) {
	if err := checkText(text); err != nil {
		return stele.Record{}, fmt.Errorf("%w: convert it, or put binary data in key64 or value64", err)
	}

	var line struct {
		RecordLine
		Timestamp *int64 `json:"timestamp"`
	}
	if err := decodeChecked(bytes.TrimPrefix(text, []byte(byteOrderMark)), &line); err != nil {
		return stele.Record{}, fmt.Errorf("%s: %v", wantRecord, err)
	}
	if line.isAmbiguous() {
		return stele.Record{}, errors.New("a key or value is given both as text and in base64")
	}

	raw := line.Raw()
	if raw.Key == nil && raw.Value == nil && raw.Headers == nil && line.Timestamp == nil {
		return stele.Record{}, errors.New(wantRecord)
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
