package api

import (
	"encoding/json"
	"fmt"
	"io"

	"github.com/stelelog/stele"
)

// OffsetRange is stele.OffsetRange with JSON names.
type OffsetRange struct {
	Start stele.Offset `json:"start"`
	End   stele.Offset `json:"end"`
}

// A ScanPage is the next part of a topic.
type ScanPage struct {
	Records []RecordLine `json:"records"`
	Cursor  stele.Cursor `json:"cursor"`
	More    bool         `json:"more"`
	// Interrupted says that the timeout or an error has ended the page early, as when a partition is offline.
	Interrupted bool `json:"interrupted,omitempty"`
}

// ReadPage reads a response of scan, and calls each for its records in either form. A record is valid only
// during that call. In a packed response, the records precede the line of the page, whose Records are then empty.
func ReadPage(body io.Reader, each func(*RawRecord)) (page ScanPage, err error) {
	records := NewRecordReader(body)
	var record RawRecord
	line, err := records.Next(&record)
	for ; err == nil && (line == nil || IsRecordLine(line)); line, err = records.Next(&record) {
		if line != nil {
			var l RecordLine
			if err := json.Unmarshal(line, &l); err != nil {
				return page, fmt.Errorf("%w: %w", ErrMalformed, err)
			}
			record = l.Raw()
		}
		each(&record)
	}

	// A record's line that lacks only its line feed would pass for the last page.
	if IsRecordLine(line) {
		return page, err
	}

	// A line without its line feed is whole JSON, has been cut off, or is the page of some other server.
	if err != nil && !json.Valid(line) && (len(line) == 0 || line[0] == '{') {
		return page, err
	}
	if err := json.Unmarshal(line, &page); err != nil {
		return page, fmt.Errorf("%w: %w", ErrMalformed, err)
	}

	for _, l := range page.Records {
		record = l.Raw()
		each(&record)
	}
	return page, nil
}
