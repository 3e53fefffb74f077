package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/headers"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

type produceIn struct {
	topicRef
	Partition *uint32 `param:"partition" help:"<number> of the partition (default: by key, and without one any)"`
	Separator string  `param:"key-separator,empty" help:"what is before the first <separator> of a line is its key"`
	Input     string  `param:"input" help:"<form> of each line: lines (default) for a value, or json for a record as consume sends it, which may span lines"`
	Acks      string  `param:"acks" help:"acknowledgement <level>: quorum (default), leader or none"`
	Headers   string  `param:"headers,private" help:"<headers> for every record, encoded like a query, as in a=1&b=2; they replace a record's own of the same names"`
}

// produce appends the records of the body, and says of each what became of it.
// Nothing is written before all are answered, so an answer that is cut off, or
// none, means unknown.
func (s *Server) produce(ctx context.Context, w http.ResponseWriter, r *http.Request, in produceIn) error {
	acks, err := api.ParseAcks(in.Acks)
	if err != nil {
		return badRequest("%v", err)
	}
	added, err := api.ParseHeaders(in.Headers)
	if err != nil {
		return badRequest("%v", err)
	}

	size, err := s.reserveBody(r, api.MaxBody, 1)
	if err != nil {
		return err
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
	records, keyed, err := in.recordsOf(body)
	if err != nil {
		return err
	}
	for i := 0; added != nil && i < len(records); i++ {
		records[i].Headers = headers.Set(records[i].Headers, added...)
	}
	name := in.Topic

	var results []api.Result
	switch {
	case in.Partition != nil:
		results = inBatches(records, func(batch []stele.Record) ([]stele.Position, error) {
			return producer.ProduceTo(ctx, name, *in.Partition, batch...)
		})
	case !keyed || len(records) == 1: // unlike ProduceAsync, Produce stays useful under overload
		results = inBatches(records, func(batch []stele.Record) ([]stele.Position, error) {
			return producer.Produce(ctx, name, batch...)
		})
	default:
		results = byKey(ctx, producer, name, records)
	}
	s.explain(results, name)

	limitTime(w, r)
	s.lastOfConnection(w)
	if err := summarize(results); err != nil {
		failure := ErrorOf(err)
		failure.Results = string(encodeResults(results))
		writeJSON(w, StatusOf(err), failure)
		return sent(err)
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write(encodeResults(results)) // a client that went away needs no answer
	return nil
}

// summarize returns an error, with the outcome of the request as a whole, if any record failed.
func summarize(results []api.Result) error {
	i := slices.IndexFunc(results, func(r api.Result) bool { return r.Err != nil })
	if i < 0 {
		return nil
	}

	var stored, unknown int
	for _, r := range results {
		switch {
		case r.Err == nil:
			stored++
		case outcomeOf(r.Err) == stele.OutcomeUnknown:
			unknown++
		}
	}
	if stored == 0 && unknown == 0 {
		return results[i].Err
	}

	// Any other status would say that nothing was stored, and after 503 a proxy would store the lines again.
	text := fmt.Sprintf("%d of %d lines were stored, and %d more may have been; line %d: %v",
		stored, len(results), unknown, i+1, results[i].Err)
	return &requestError{http.StatusInternalServerError, stele.OutcomeUnknown, text}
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
				record.Key = bytes.TrimPrefix(key, []byte("\ufeff"))
				record.Value = value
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
			blame(results[i:i+1], records[i:i+1], err)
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
			if err == nil || (i < len(at) && at[i].Offset != topic.NoOffset) { // some of it, if the topic's batches are smaller
				results = append(results, api.Result{At: at[i]})
			} else {
				results = append(results, api.Result{Err: err})
			}
		}

		blame(results[len(results)-n:], records[:n], err)

		records = records[n:]
		if err != nil {
			for range records {
				results = append(results, api.Result{Err: errBehind})
			}
			return results
		}
	}
	return results
}

// blame marks the result of the record for which its batch has failed with err, if there is one.
// The index in err would mean nothing to a client, which does not know the batches.
func blame(results []api.Result, batch []stele.Record, err error) {
	i := -1
	var reason string
	if e, ok := errors.AsType[*stele.ValidationError](err); ok {
		i = e.Record
		reason = e.Err.Error()
	} else if e, ok := errors.AsType[*stele.TooLargeError](err); ok {
		i = e.Record
		reason = fmt.Sprintf("too large: %d bytes, the limit is %d", e.Size, e.Max)
	} else if errors.Is(err, stele.ErrKeyRequired) {
		i = slices.IndexFunc(batch, func(r stele.Record) bool { return r.Key == nil })
		reason = "a compacted topic requires a key"
	}

	if i >= 0 && i < len(results) && results[i].Err != nil {
		results[i].Err = &invalidRecordError{err, reason}
	}
}

// An invalidRecordError is the error of a batch, as it is reported for the record that caused it.
type invalidRecordError struct {
	cause  error
	reason string
}

func (e *invalidRecordError) Error() string { return api.InvalidRecord + e.reason }
func (e *invalidRecordError) Unwrap() error { return e.cause }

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

// encodeResults writes runs of equal results; the comment of package admin has the form.
func encodeResults(results []api.Result) []byte {
	var b []byte
	for i := 0; i < len(results); {
		first := results[i]
		n := 1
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

func (s *Server) put(ctx context.Context, in topicWith[api.PutRequest]) (at api.PutAnswer, err error) {
	name := in.Topic
	request := in.Body
	if request.Key == "" {
		return at, badRequest("key is missing")
	}

	record := stele.Record{Key: []byte(request.Key)}
	if request.Value != nil {
		record.Value = []byte(*request.Value)
	}

	t, err := s.node.DescribeTopic(ctx, name)
	if err != nil {
		return at, err
	}
	producer, err := s.theProducer(stele.AcksQuorum)
	if err != nil {
		return at, err
	}

	at.Partition = stele.PartitionOf(record.Key, t.Config.Partitions)
	if request.IfNext != nil {
		at.Offset = *request.IfNext
		return at, producer.ProduceIf(ctx, stele.TopicPartition{Topic: name, Partition: at.Partition}, stele.Offset(at.Offset), record)
	}
	positions, err := producer.ProduceTo(ctx, name, at.Partition, record)
	if err == nil {
		at.Offset = int64(positions[0].Offset)
	}
	return at, err
}
