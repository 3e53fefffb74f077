package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

// This file reads the responses that stream records, and prints records.

// A controlLine is a line of such a response that is no record.
type controlLine struct {
	api.BatchLine
	Next          *int64  `json:"next"`  // in the last line of a partition's records
	Error         *string `json:"error"` // in the last line; a group's is empty on success
	Outcome, Code string
}

// err returns the error that the line reports, or nil.
func (l *controlLine) err() error {
	if l.Error == nil || *l.Error == "" {
		return nil
	}
	return &client.RemoteError{
		Outcome:  client.ParseOutcome(l.Outcome),
		Text:     *l.Error,
		Answered: true,
		Code:     l.Code,
	}
}

// nextRecord reads a record in either form, which is valid until the next call. If a control line comes
// next, it returns that instead.
func nextRecord(from *api.RecordReader, record *api.RawRecord) (*controlLine, error) {
	text, err := from.Next(record)
	if err != nil || text == nil {
		return nil, noEOF(err)
	}

	var line struct {
		api.RecordLine
		controlLine
	}
	if err := json.Unmarshal(text, &line); err != nil {
		return nil, fmt.Errorf("%w: %w", api.ErrMalformed, err)
	}
	if line.Batch != "" || line.Next != nil || line.Error != nil {
		return &line.controlLine, nil
	}

	*record = line.Raw()
	return nil, nil
}

// noEOF names the end of a stream that has no last line.
func noEOF(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}

// brokenResponse describes an error in reading the response to a request that changes nothing.
func brokenResponse(addr string, err error) error {
	if errors.Is(err, api.ErrMalformed) {
		return &client.RemoteError{
			Outcome:  stele.OutcomeRefused,
			Text:     fmt.Sprintf("the answer of %s: %v; check the prefix in -http", addr, err),
			Answered: true,
		}
	}
	return &client.RemoteError{Outcome: stele.OutcomeRetry, Text: fmt.Sprintf("%s: %v", addr, noEOF(err))}
}

// A lineBuffer is a *bytes.Buffer or a *bufio.Writer.
type lineBuffer interface {
	io.Writer
	io.ByteWriter
}

// A recordPrinter prints the records of one command.
type recordPrinter struct {
	json        bool
	onLineBreak func() // is called for a value that would not be read back as one line
}

// printer returns a printer that warns of the first line break, on standard error.
func (c console) printer(asJSON bool) recordPrinter {
	return recordPrinter{json: asJSON, onLineBreak: sync.OnceFunc(func() {
		fmt.Fprintf(c.err, "note: a value has a line break, so these lines are not one record each; "+
			"to copy records, print them with -json for `%s produce -input json`\n", c.name)
	})}
}

// show prints a line with a record's value, or with the record as JSON.
func (p recordPrinter) show(w lineBuffer, r *api.RawRecord) error {
	if p.json {
		return writeLine(w, r.Line())
	}

	// produce takes a last carriage return for part of the line's end.
	if bytes.IndexByte(r.Value, '\n') >= 0 || bytes.HasSuffix(r.Value, []byte("\r")) {
		p.onLineBreak()
	}

	if _, err := w.Write(r.Value); err != nil {
		return err
	}
	return w.WriteByte('\n')
}
