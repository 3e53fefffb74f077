package cli

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/text/encoding/unicode"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

const produceAbout = `
Produce appends each line of standard input as a record. A line ends with LF or CRLF, and can
have up to 16 MiB. An empty line is an empty record. A leading byte order mark is dropped, and
UTF-16 input with such a mark is converted to UTF-8.

With -input json, the input is a stream of records as "{cli} consume -json" prints them. Each
can have up to 17 MiB, and can span several lines, as in the output of jq. A record keeps its
key, value, headers and timestamp, and a value that is missing or null is a tombstone.
Its partition and offset are ignored: the key or -partition selects the partition.

If the topic refuses a blank line, as with a node's -require-json, the command skips the line.
If it refuses any other line, the command stops. The error names that line and the lines
that were acknowledged.

Lines that a node did not take are sent to the next node. If the connection breaks before
the response arrives, the lines may or may not have been appended. The command then stops
and reports which lines are affected. With -at-least-once, it sends them again instead.
`

// A request carries as many lines as are there, up to these.
const (
	batchLines = 5000
	batchBytes = client.SafeBody
)

const readBuffer = 256 << 10

// producing is a run of produce.
type producing struct {
	client      *client.Client
	topic       string
	partition   int64 // -1: any
	input       api.Input
	separator   string
	headers     url.Values
	atLeastOnce bool
	stripCR     bool
	acks        stele.Acks
	maxBytes    int // of a request with several lines; lowered when a proxy refuses one
	warn        func(text string)

	done    lineSet // acknowledged or skipped
	sawKey  bool
	skipped int64 // blank lines that the topic refuses
	lines   int64 // read
	acked   int64
	bytes   int64 // acknowledged
	repeats int64 // lines sent again though they may have been appended
}

// A line is a line of a request. It stands for the lines of the input from number to last, which count from 1.
// Those are one line, except with JSON input.
type line struct {
	number, last int64
	shared       bool // a later line of a request comes from the same input lines
	text         []byte
}

func runProduce(ctx context.Context, args []string, io console) error {
	f := newFlags("produce", produceAbout, io)
	p := producing{
		headers:  url.Values{},
		maxBytes: batchBytes,
		warn:     func(text string) { fmt.Fprintf(io.err, "%s produce: %s\n", io.name, text) },
	}
	f.StringVar(&p.topic, "topic", "", "`name` of the topic")
	f.Int64Var(&p.partition, "partition", -1, "`number` of the partition; -1 chooses by key, or any partition for a line without a key")
	f.StringVar((*string)(&p.input), "input", string(api.InputLines),
		"`form` of the input: lines for a value on each line, or json for records as consume -json prints them")
	f.StringVar(&p.separator, "key-separator", "",
		"use the text before the first `separator` in each line as the key; \\t means a tab (default: no keys)")
	f.Func("header", "give every record the header `name=value`, in place of its own with that name; can be repeated", p.addHeader)
	f.BoolVar(&p.atLeastOnce, "at-least-once", false, "resend lines whose outcome is unknown, which can create duplicates")
	f.BoolVar(&p.stripCR, "strip-cr", true, "remove a carriage return from the end of each line; for binary lines, pass -strip-cr=false")
	acks := f.String("acks", "quorum", "acknowledgement `level`: quorum, leader or none; leader and none can lose records")

	return f.ask(args, func() string {
		var err error
		p.acks, err = api.ParseAcks(*acks)
		switch err = cmp.Or(err, p.input.Check(p.separator)); {
		case err != nil:
			return "-" + err.Error()
		case p.topic == "":
			return "-topic is missing"
		case p.partition < -1:
			return fmt.Sprintf("-partition %d: want a number from 0, or -1 for any", p.partition)
		}
		return ""
	}, func(c *client.Client) error {
		p.client = c
		if p.separator == `\t` { // a shell passes it on as two characters
			p.separator = "\t"
		}

		start := time.Now()
		err := p.run(ctx, io.in)
		if p.separator != "" && p.lines > 0 && !p.sawKey {
			p.warn(fmt.Sprintf("no line contains the -key-separator %q, so no record has a key", p.separator))
		}
		if p.skipped > 0 {
			p.warn(fmt.Sprintf("skipped blank lines, which the topic refuses: %d", p.skipped))
		}
		if err != nil && p.acked > 0 {
			err = fmt.Errorf("%w; %s", err, p.written())
		}

		seconds := max(time.Since(start).Seconds(), 1e-9)
		text := fmt.Sprintf("%d records acknowledged, %.1f MB, in %.2fs: %.0f records/s\n",
			p.acked, float64(p.bytes)/1e6, seconds, float64(p.acked)/seconds)
		if p.repeats > 0 {
			text += fmt.Sprintf("%d of them were sent again and may be there twice\n", p.repeats)
		}
		return cmp.Or(err, f.show(map[string]int64{"records": p.acked, "bytes": p.bytes, "repeated": p.repeats}, "%s", text))
	})
}

// addHeader parses a value of -header.
func (p *producing) addHeader(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok {
		return errors.New("want NAME=VALUE")
	}

	p.headers.Add(name, value)
	_, err := api.ParseHeaders(p.headers.Encode())
	return err
}

// written says which lines need not be sent again.
func (p *producing) written() string {
	if p.skipped > 0 {
		return "acknowledged or skipped: only " + p.done.String()
	}
	return "acknowledged: only " + p.done.String()
}

// run sends what there is to read until the end.
func (p *producing) run(ctx context.Context, in io.Reader) error {
	in, err := withoutBOM(in)
	if err == io.EOF {
		return nil
	} else if err != nil {
		return err
	}

	r := bufio.NewReaderSize(in, readBuffer)
	for {
		batch, err := p.readBatch(r)
		// The lines before an error or the end of the input are still sent.
		if err := p.sendInParts(ctx, batch); err != nil {
			return err
		}
		switch {
		case err == io.EOF:
			return nil
		case err != nil:
			return err
		}
	}
}

// withoutBOM decodes input that starts with a byte order mark. It looks ahead only if the
// first byte could begin one, so that a short first line is not held back.
func withoutBOM(in io.Reader) (io.Reader, error) {
	r := bufio.NewReaderSize(in, readBuffer)
	first, err := r.Peek(1)
	if err != nil {
		return nil, err
	}

	mark := map[byte]string{0xef: "\ufeff", 0xff: "\xff\xfe", 0xfe: "\xfe\xff"}[first[0]]
	start, err := r.Peek(len(mark))
	switch {
	case err != nil && err != io.EOF:
		return nil, err
	case mark == "" || string(start) != mark:
		return r, nil
	case len(mark) == 2:
		return unicode.UTF16(unicode.BigEndian, unicode.ExpectBOM).NewDecoder().Reader(r), nil
	}
	_, err = r.Discard(len(mark))
	return r, err
}

// readBatch reads one line, and then those that can be read without waiting.
func (p *producing) readBatch(r *bufio.Reader) (batch []line, err error) {
	size := 0
	for len(batch) < batchLines && size < batchBytes {
		text, err := readLine(r)
		if err == io.EOF {
			return batch, err
		}

		p.lines++
		if p.stripCR {
			text = bytes.TrimSuffix(text, []byte("\r"))
		}
		if p.stripCR && p.lines == 1 && bytes.IndexByte(text, '\r') >= 0 { // a file from classic Mac OS is one such line
			p.warn("line 1 contains a carriage return, which does not end a line: if the file's lines end with CR alone, convert them to LF")
		}
		p.sawKey = p.sawKey || bytes.Contains(text, []byte(p.separator))

		lines := []line{{number: p.lines, last: p.lines, text: text}}
		if p.input == api.InputJSON {
			lines, err = p.readJSON(r, text, err)
		} else {
			err = p.checkLine(text, err)
		}
		if err != nil {
			return batch, fmt.Errorf("%w; it and what follows was not sent", err)
		}

		if len(lines) == 0 { // a blank line
			p.done.add(line{number: p.lines, last: p.lines})
		}
		for _, l := range lines {
			batch = append(batch, l)
			size += len(l.text) + 1
		}

		if ready, _ := r.Peek(r.Buffered()); bytes.IndexByte(ready, '\n') < 0 {
			break
		}
	}
	return batch, nil
}

// checkLine returns why the last line cannot be sent as a value, or nil. err is the error of reading it.
func (p *producing) checkLine(text []byte, err error) error {
	if p.lines == 1 && api.IsRecordLine(text) {
		p.warn("line 1 looks like the output of consume -json, and is sent as a value: to copy the records themselves, use -input json")
	}

	if err == nil && len(text) > api.MaxRecord {
		// The key's separator is no part of the record.
		if key, value, ok := bytes.Cut(text, []byte(p.separator)); p.separator == "" || !ok || len(key)+len(value) > api.MaxRecord {
			err = errors.New("it is too long")
		}
	}
	if err != nil {
		return fmt.Errorf("line %d: %w: a record holds at most %d bytes", p.lines, err, api.MaxRecord)
	}
	return nil
}

// readJSON returns the records that begin in the last line, and reads on until they end. err is the error of reading
// that line. A node checks the records too, but would refuse the whole request.
func (p *producing) readJSON(r *bufio.Reader, text []byte, err error) (records []line, _ error) {
	if err == nil && len(text) >= api.MaxBody { // the request adds a line feed
		err = errors.New("it is too long")
	}
	if err != nil {
		return nil, fmt.Errorf("line %d: %w: a line of JSON must have less than %d bytes", p.lines, err, api.MaxBody)
	}

	first := p.lines
	next := func() ([]byte, error) {
		text, err := readLine(r)
		if err == nil {
			p.lines++
		}
		return text, err
	}
	err = api.ReadRecords(text, next, func(_ stele.Record, text []byte) error {
		records = append(records, line{number: first, text: text})
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("line %d is no record: %w", first, err)
	}

	for i := range records {
		records[i].last = p.lines
		records[i].shared = i < len(records)-1
	}
	return records, nil
}

// readLine reads up to a line feed, or the end if there is anything before it.
// It stops reading where a line cannot be a record any more.
func readLine(r *bufio.Reader) ([]byte, error) {
	var text []byte
	for {
		piece, err := r.ReadSlice('\n')
		text = append(text, piece...)
		switch {
		case err == nil:
			return text[:len(text)-1], nil
		case err == io.EOF && len(text) > 0:
			return text, nil
		case err != bufio.ErrBufferFull:
			return nil, err
		case len(text) > api.MaxBody:
			return nil, errors.New("it is too long")
		}
	}
}

// sendInParts sends lines in requests that a proxy allows.
func (p *producing) sendInParts(ctx context.Context, batch []line) error {
	for len(batch) > 0 {
		n := 1
		size := len(batch[0].text) + 1
		for ; n < min(len(batch), batchLines) && size+len(batch[n].text)+1 <= p.maxBytes; n++ {
			size += len(batch[n].text) + 1
		}

		before := p.acked + p.repeats
		switch err := p.sendAll(ctx, batch[:n]); {
		case err == nil:
			p.done = linesThrough(batch[n-1])
			batch = batch[n:]
		// Sending the lines again in smaller requests is safe only if none of them has been acknowledged or repeated.
		case client.TooLarge(err) && n > 1 && p.acked+p.repeats == before:
			p.maxBytes = size / 2
		default:
			return err
		}
	}
	return nil
}

// sendAll sends lines until each is acknowledged. It gives up when for the
// client's timeout none was.
func (p *producing) sendAll(ctx context.Context, batch []line) error {
	until := time.Now().Add(p.client.Timeout)
	repeatsBefore := p.repeats
	for pause := 50 * time.Millisecond; ; pause = backoff.Next(pause, 0, time.Second) {
		// A node that hangs is to leave time for another one.
		attempt, cancel := context.WithTimeout(ctx, min(p.client.Timeout/3, time.Until(until)))
		rest, why, err := p.send(attempt, batch)
		cancel()
		switch {
		case err != nil || len(rest) == 0:
			return err
		case len(rest) < len(batch):
			until = time.Now().Add(p.client.Timeout)
		}
		if clock.Sleep(ctx, pause, nil) != nil || !time.Now().Before(until) {
			if p.repeats > repeatsBefore { // an attempt had an unknown outcome
				return fmt.Errorf("%s may or may not have been appended: %w", describe(rest), why)
			}
			return fmt.Errorf("%s not appended: %w", describe(rest), why)
		}
		batch = rest
	}
}

// send makes one request and returns the lines that are to be sent again, and
// why.
func (p *producing) send(ctx context.Context, batch []line) (rest []line, why, err error) {
	results, err := p.request(ctx, batch)
	if err != nil {
		results = make([]api.Result, len(batch))
		for i := range results {
			results[i].Err = err
		}
	}

	blanks := refusedBlanks(batch, results)
	var lost, refused, invalid []line
	var whyInvalid error
	for i, r := range results {
		switch outcome := client.RemoteOutcome(r.Err); {
		case r.Err == nil:
			p.acked++
			p.bytes += int64(len(batch[i].text))
			p.done.add(batch[i])
			continue
		case blanks[string(batch[i].text)]:
			p.skipped++
			p.done.add(batch[i])
			continue
		case isInvalid(r.Err):
			whyInvalid = cmp.Or(whyInvalid, r.Err)
			if r.Err.Error() == whyInvalid.Error() {
				invalid = append(invalid, batch[i])
			}
			continue
		case outcome == stele.OutcomeRefused && len(blanks) > 0: // perhaps only because it shared a batch with one
			rest = append(rest, batch[i])
		case outcome == stele.OutcomeRefused:
			refused = append(refused, batch[i])
		case outcome == stele.OutcomeUnknown && !p.atLeastOnce:
			lost = append(lost, batch[i])
		default:
			if outcome == stele.OutcomeUnknown {
				p.repeats++
			}
			rest = append(rest, batch[i])
		}

		if why == nil || client.RemoteOutcome(r.Err) != stele.OutcomeRetry {
			why = r.Err
		}
	}

	switch {
	case len(lost) > 0:
		return nil, nil, fmt.Errorf("%s may or may not have been appended (-at-least-once sends such lines again): %w", describe(lost), why)
	case len(invalid) > 0 && p.acked == 0: // or the user would assume that the lines before it were written
		return nil, nil, fmt.Errorf("%s refused: %w; no line was acknowledged", describe(invalid), whyInvalid)
	case len(invalid) > 0:
		return nil, nil, fmt.Errorf("%s refused: %w", describe(invalid), whyInvalid)
	case len(refused) > 0:
		return nil, nil, fmt.Errorf("%s refused: %w", describe(refused), why)
	}

	if err == nil && len(rest) > 0 && len(blanks) == 0 { // it answered, and did not take them: perhaps another one does
		p.client.GoOn()
	}
	return rest, why, nil
}

// isInvalid reports whether a line was refused for its own content.
func isInvalid(err error) bool {
	return err != nil && client.RemoteOutcome(err) == stele.OutcomeRefused && strings.HasPrefix(err.Error(), api.InvalidRecord)
}

// refusedBlanks returns the texts of the blank lines that are invalid. A node names only the first
// invalid line of a batch, so the text stands for the equal lines after it.
func refusedBlanks(batch []line, results []api.Result) map[string]bool {
	blanks := map[string]bool{}
	for i, r := range results {
		if isInvalid(r.Err) && len(bytes.Trim(batch[i].text, " \t\r")) == 0 {
			blanks[string(batch[i].text)] = true
		}
	}
	return blanks
}

// request sends lines to the first node that takes them.
func (p *producing) request(ctx context.Context, batch []line) (results []api.Result, err error) {
	q := url.Values{}
	if p.partition >= 0 {
		q.Set("partition", api.Itoa(p.partition))
	}
	if p.input == api.InputJSON {
		q.Set("input", string(p.input))
	}
	if p.separator != "" {
		q.Set("key-separator", p.separator)
	}
	if len(p.headers) > 0 {
		q.Set("headers", p.headers.Encode())
	}
	if p.acks != stele.AcksQuorum {
		q.Set("acks", p.acks.String())
	}

	var body []byte
	for _, l := range batch {
		body = append(append(body, l.text...), '\n')
	}

	err = p.client.AnyNode(ctx, 0, func(ctx context.Context, addr string) error {
		answer, err := p.client.Do(ctx, addr, http.MethodPost, client.TopicPath(p.topic, "/records"), q, body)
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		results, err = client.DecodeResults(answer.Body, len(batch))
		return err
	})
	return results, err
}
