package server

import (
	"bytes"
	"io"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// recordsOf returns the records in the body of a request to produce, and whether they may have keys.
func (in produceIn) recordsOf(body []byte) (records []stele.Record, keyed bool, _ error) {
	if err := api.Input(in.Input).Check(in.Separator); err != nil {
		return nil, false, badRequest("%v", err)
	}
	if api.Input(in.Input) != api.InputJSON {
		return linesOf(body, in.Separator), in.Separator != "", nil
	}

	lines := bytes.Split(body, []byte("\n"))
	read := 0
	next := func() ([]byte, error) {
		if read == len(lines) {
			return nil, io.EOF
		}
		read++
		return lines[read-1], nil
	}
	add := func(record stele.Record, _ []byte) error {
		if len(records) == api.MaxRecords { // a line can have any number
			return errTooManyRecords
		}
		records = append(records, record)
		keyed = keyed || record.Key != nil
		return nil
	}

	for line, err := next(); err == nil; line, err = next() {
		number := read
		if err := api.ReadRecords(line, next, add); err == errTooManyRecords {
			return nil, false, err
		} else if err != nil {
			return nil, false, badRequest("line %d is no record: %v; no line was appended", number, err)
		}
	}
	return records, keyed, nil
}

var errTooManyRecords = badRequest("the body has too many records: want at most %d", api.MaxRecords)
