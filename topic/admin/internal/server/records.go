package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// produce appends the records of the body, and says of each what became of it.
// Nothing is written before all are answered, so an answer that is cut off, or
// none, means unknown.
func (s *Server) produce(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "partition", "key-separator", "acks")
	acks, err := api.ParseAcks(p.values.Get("acks"))
	if err != nil {
		p.fail("%v", err)
	}
	partition := p.number("partition", math.MaxUint32, -1)
	separator := p.values.Get("key-separator")
	if p.err == nil && r.ContentLength > api.MaxBody {
		p.err = &requestError{http.StatusRequestEntityTooLarge, stele.OutcomeRefused,
			fmt.Sprintf("the body has %d bytes: want at most %d", r.ContentLength, api.MaxBody)}
	}
	ctx, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	size := r.ContentLength
	if size < 0 {
		size = api.MaxBody
	}
	if !s.bodies.take(size) {
		return &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, "too many records are on their way through this node"}
	}
	defer s.bodies.give(size)
	body, err := readAll(w, r, api.MaxBody)
	if err != nil {
		return err
	}
	producer, err := s.theProducer(acks)
	if err != nil {
		return err
	}
	if n := bytes.Count(body, []byte("\n")); n > api.MaxRecords {
		return badRequest("the body has %d lines: want at most %d", n, api.MaxRecords)
	}
	records := linesOf(body, separator)
	name := r.PathValue("topic")
	var results []api.Result
	switch {
	case partition >= 0:
		results = inBatches(records, func(batch []stele.Record) ([]stele.Position, error) {
			return producer.ProduceTo(ctx, name, uint32(partition), batch...)
		})
	case separator == "":
		results = inBatches(records, func(batch []stele.Record) ([]stele.Position, error) {
			return producer.Produce(ctx, name, batch...)
		})
	default:
		results = byKey(ctx, producer, name, records)
	}
	s.explain(results, name)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	limitTime(w, r)
	s.lastOfConnection(w)
	_, _ = w.Write(encodeResults(results)) // a client that went away needs no answer
	return nil
}

// linesOf makes a record of each line. What is before the first separator is
// the key; a line without one, and all if there is no separator, has none. A byte order
// mark, which starts each file that was sent, is no part of a key.
func linesOf(body []byte, separator string) []stele.Record {
	var records []stele.Record
	for len(body) > 0 {
		line, rest, _ := bytes.Cut(body, []byte("\n"))
		body = rest
		record := stele.Record{Value: line}
		if separator != "" {
			if key, value, ok := bytes.Cut(line, []byte(separator)); ok {
				record.Key, record.Value = bytes.TrimPrefix(key, []byte("\ufeff")), value
			}
		}
		records = append(records, record)
	}
	return records
}

// byKey sends records where their keys belong. Each has an outcome of its own.
func byKey(ctx context.Context, p *stele.Producer, name string, records []stele.Record) []api.Result {
	results := make([]api.Result, len(records))
	var wg sync.WaitGroup
	wg.Add(len(records))
	for i, record := range records {
		p.ProduceAsync(ctx, name, record, func(at stele.Position, err error) {
			results[i] = api.Result{At: at, Err: err}
			wg.Done()
		})
	}
	wg.Wait()
	return results
}

// inBatches calls produce for a batch after the other, so that the records keep
// their order, a batch is in one partition, and each record has the outcome of
// its batch. What is behind a batch that failed is not sent.
func inBatches(records []stele.Record, produce func([]stele.Record) ([]stele.Position, error)) []api.Result {
	var results []api.Result
	for len(records) > 0 {
		n, err := topic.Fitting(records)
		var at []stele.Position
		if err == nil {
			at, err = produce(records[:n])
		}
		n = max(n, 1)
		for i := range n {
			if err == nil || i < len(at) && at[i].Offset != topic.NoOffset { // some of it, if the topic's batches are smaller
				results = append(results, api.Result{At: at[i]})
			} else {
				results = append(results, api.Result{Err: err})
			}
		}
		if records = records[n:]; err != nil {
			for range records {
				results = append(results, api.Result{Err: errBehind})
			}
			return results
		}
	}
	return results
}

// explain adds, to what ended because there was no more time, what this node
// knows of the topic's partitions that may be why.
func (s *Server) explain(results []api.Result, topic string) {
	late := func(r api.Result) bool { // and does not say itself what is lost
		return errors.Is(r.Err, context.DeadlineExceeded) && !errors.Is(r.Err, stele.ErrPartitionLost)
	}
	if !slices.ContainsFunc(results, late) {
		return
	}
	note := leaderless(s.node.Status(), topic)
	for i, r := range results {
		if late(r) {
			results[i].Err = noted(r.Err, note)
		}
	}
}

// lostNote says of a lost partition what is to be done.
func lostNote(at stele.TopicPartition) string {
	return fmt.Sprintf("a forced recovery left no replica of %v: copy the other partitions of its topic elsewhere, then delete it", at)
}

// leaderless says of which partitions of a topic a node sees no leader: without
// a majority of its replicas a partition has none. Empty: it sees all that it
// has a replica of.
func leaderless(st stele.Status, topic string) string {
	var without []string
	for _, p := range st.Partitions {
		if p.Topic == topic && p.Leader == 0 {
			without = append(without, fmt.Sprintf("%s/%d", p.Topic, p.Partition))
		}
	}
	for _, at := range st.Lost {
		if at.Topic == topic {
			return "lost: " + lostNote(at)
		}
	}
	if n := len(without); n > 5 {
		without = append(without[:5], fmt.Sprintf("%d more", n-5))
	}
	if st.Metadata.Group != 0 && st.MetadataLeader == 0 {
		without = append(without, "the metadata")
	}
	if len(without) == 0 {
		return ""
	}
	return fmt.Sprintf("node %s has no leader in view of %s: are a majority of the nodes up?", st.Name, strings.Join(without, ", "))
}

// notedError is an error and what else is known.
type notedError struct {
	error
	note string
}

func noted(err error, note string) error {
	if note == "" {
		return err
	}
	return &notedError{err, note}
}

func (e *notedError) Error() string { return e.error.Error() + " (" + e.note + ")" }
func (e *notedError) Unwrap() error { return e.error }

var errBehind = &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, "not sent: a record before it failed"}

// encodeResults writes runs of equal results; doc.go has the form.
func encodeResults(results []api.Result) []byte {
	var b []byte
	for i := 0; i < len(results); {
		first, n := results[i], 1
		for i+n < len(results) && follows(&results[i+n], first, n) {
			n++
		}
		if first.Err == nil {
			b = fmt.Appendf(b, "ok %d %d %d\n", n, first.At.Partition, first.At.Offset)
		} else {
			text := strings.ReplaceAll(first.Err.Error(), "\n", "; ")
			b = fmt.Appendf(b, "%v %d %s\n", outcomeOf(first.Err), n, text)
		}
		i += n
	}
	return fmt.Appendf(b, "end %d\n", len(results))
}

// follows reports whether r is the n-th of a run that begins with first.
func follows(r *api.Result, first api.Result, n int) bool {
	if first.Err == nil && first.At.Offset == stele.NoOffset {
		return r.Err == nil && r.At == first.At
	}
	if first.Err == nil {
		return r.Err == nil && r.At.Partition == first.At.Partition && r.At.Offset == first.At.Offset+stele.Offset(n)
	}
	return r.Err != nil && r.Err.Error() == first.Err.Error() && outcomeOf(r.Err) == outcomeOf(first.Err)
}

// consume writes records, one JSON object a line, and a last line that says
// where to go on.
func (s *Server) consume(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "partition", "from", "n", "follow")
	tp := stele.TopicPartition{Topic: r.PathValue("topic"), Partition: uint32(p.number("partition", math.MaxUint32, 0))}
	limit := p.number("n", math.MaxInt64, math.MaxInt64)
	follow := p.flag("follow")
	from, err := api.ParseFrom(p.values.Get("from"))
	if err != nil {
		p.fail("%v", err)
	}
	opening, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	if slices.Contains(s.node.Status().Lost, tp) {
		return &requestError{http.StatusGone, stele.OutcomeRetry, lostNote(tp)}
	}
	end := stele.Offset(math.MaxInt64)
	if !follow { // up to all that was acknowledged before
		atEnd, err := s.node.NewReader(opening, tp, stele.FromEnd())
		if err != nil {
			return err
		}
		end = atEnd.Offset()
		atEnd.Close()
	}
	reader, err := s.node.NewReader(opening, tp, from)
	if err != nil {
		return err
	}
	defer reader.Close()
	s.sendRecords(w, r, tp.Partition, reader.Offset(), func(ctx context.Context, out *recordWriter) (stele.Offset, error) {
		return out.copy(ctx, reader, end, limit)
	})
	return nil
}

// sendRecords responds with the records that write sends, and the offset that it returns.
func (s *Server) sendRecords(w http.ResponseWriter, r *http.Request, partition uint32, from stele.Offset, write func(context.Context, *recordWriter) (stele.Offset, error)) {
	ctx, stop := context.WithCancelCause(r.Context())
	defer stop(nil)
	defer context.AfterFunc(s.life, func() { stop(errStopping) })()

	w.Header().Set("Content-Type", "application/x-ndjson")
	w.Header().Set(api.OffsetHeader, api.Itoa(from))
	out := &recordWriter{w: w, control: http.NewResponseController(w), partition: partition}
	next, err := write(ctx, out)
	if context.Cause(ctx) == errStopping {
		err = errStopping
	}
	out.last(next, err)
}

var errStopping = &requestError{http.StatusServiceUnavailable, stele.OutcomeRetry, "the node is stopping"}

// recordWriter writes lines, and sends them on after each fetch.
type recordWriter struct {
	w         http.ResponseWriter
	control   *http.ResponseController
	partition uint32
	buf       bytes.Buffer
}

// copy writes records from the reader's offset to end, at most limit, and
// returns where it came to.
func (o *recordWriter) copy(ctx context.Context, reader *stele.Reader, end stele.Offset, limit int64) (stele.Offset, error) {
	next := reader.Offset()
	for next < end && limit > 0 {
		if err := o.flush(); err != nil { // also before the first wait: the client learns that it is served
			return next, err
		}
		view, err := reader.Fetch(ctx, 1<<20)
		if err != nil {
			return next, err
		}
		for next < end && limit > 0 && view.Next() {
			if view.Offset() > next { // compacted: what replaced the missing records may lie beyond end
				end = max(end, reader.HighWatermark())
			}
			o.record(view.Offset(), view.Record())
			next = view.Offset() + 1
			limit--
		}
		if err := view.Err(); err != nil {
			return next, err
		}
	}
	return next, nil
}

func (o *recordWriter) record(at stele.Offset, r *stele.Record) {
	o.line(api.LineOf(o.partition, at, r))
	if o.buf.Len() >= 64<<10 {
		_ = o.send() // an error comes again with the next one
	}
}

func (o *recordWriter) line(v any) {
	enc := json.NewEncoder(&o.buf)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(v) // these types always encode
}

func (o *recordWriter) send() error {
	if err := o.control.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return err
	}
	_, err := o.w.Write(o.buf.Bytes())
	o.buf.Reset()
	return err
}

func (o *recordWriter) flush() error {
	if err := o.send(); err != nil {
		return err
	}
	return o.control.Flush()
}

// last writes the last line; a client that went away does not get it.
func (o *recordWriter) last(next stele.Offset, err error) {
	n := int64(next)
	line := api.LastLine{Next: &n}
	if err != nil {
		line.Error, line.Outcome = err.Error(), outcomeOf(err).String()
	}
	o.line(line)
	_ = o.flush()
}
