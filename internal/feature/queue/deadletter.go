package queue

import (
	"bytes"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/topic"
)

// letterBytes is the size after which a batch of dead letters is closed.
const letterBytes = topic.TargetBatchSize / 2

// lastHeader returns the value of r's last header with a key.
func lastHeader(r *topic.Record, key string) string {
	for _, h := range slices.Backward(r.Headers) {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

// redriven reports whether r is a dead letter that was sent back. If so, it returns the
// queue that r is meant for, which may be none, and the record as that queue delivers it.
func redriven(r *topic.Record) (queue string, original *topic.Record, ok bool) {
	if !deadletter.IsRedriven(r) {
		return "", nil, false
	}

	// Redrive adds the last header. A later one is a mirror's, and this topic's queues have had the original.
	n := len(r.Headers) - 1
	if r.Headers[n].Key != deadletter.Redrive {
		return "", r, true
	}

	// The topic's name is not compared, because the topic may have been restored under another.
	_, name, _ := bytes.Cut(r.Headers[n].Value, []byte("/"))
	stripped := *r
	stripped.Headers = r.Headers[:n]
	return string(name), &stripped, true
}

// buildLetters encodes the first of letters, and as many more as fit in maxBytes.
func (s *server) buildLetters(letters deadLetters, target ext.Partition, maxBytes int) (span copystate.Span, _ []byte, err error) {
	source := s.leader.Partition()
	from := topic.TopicPartition{Topic: s.topicName(), Partition: source.Index}
	span = copystate.Span{Stream: copystate.Stream{Source: source, Channel: uint64(letters.Channel)}, First: letters.failures[0].Mark}

	eras, err := s.leader.Eras()
	if err != nil {
		return span, nil, err
	}
	reader := ident.NewReader(ident.Queue, letters.Name, source.Incarnation, from.Topic)

	var read *chunk
	var builder batch.Builder
	builder.Reset(s.env.Clock.Now())
	for _, f := range letters.failures {
		record := []byte(f.Body)
		if f.Body == "" {
			if read.record(f.Offset) == nil {
				if read, err = s.readChunk(f.Offset, letterBytes); err != nil {
					return span, nil, err
				}
			}
			record = read.record(f.Offset)
		}

		origin := deadletter.Origin{
			TopicPartition: from,
			Offset:         f.Offset,
			Queue:          letters.Name,
			Attempts:       int(f.Attempts),
			Rejected:       f.Rejected,
			Cause:          f.Cause,
		}
		r := flat.Read(newDecoder(record))
		limit := s.env.Admit.Limit.Growth(&r, topic.MaxRecordSize)
		if s.env.Meta.ClusterVersion() >= since.LastingMarks {
			r = ident.ForLetter(r, reader, ident.Place{Partition: source.Index, Era: eras.Of(f.Offset), Offset: f.Offset})
		}

		r = deadletter.New(r, origin, limit)
		if builder.Count() > 0 && builder.Size()+r.Size() > maxBytes {
			break
		}
		builder.Append(&r)
		span.Last = f.Mark
	}

	return span, builder.Build(batch.Info{Incarnation: target.Incarnation, Codec: s.env.Admit.Limit.CopyCodec(builder.Size())}), nil
}
