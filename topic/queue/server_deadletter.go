package queue

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/lease"
	"github.com/stelelog/stele/topic/internal/relay"
)

const (
	relayRecords = 512 // per batch
	relayPause   = 5 * time.Second
)

// deadLetterTarget returns the partition that receives dead letters. It is always
// partition 0, so that adding partitions cannot reroute a retry.
func (s *Service) deadLetterTarget(ctx context.Context, name string) (ext.Partition, error) {
	t, err := s.topics.DescribeTopic(ctx, name)
	if err == nil && t.State != metastore.TopicActive {
		err = t.Refusal()
	} else if err == nil {
		err = t.CheckWritable()
	}
	if err != nil {
		return ext.Partition{}, fmt.Errorf("dead-letter topic: %w", err)
	}
	if t.Config.Compact {
		return ext.Partition{}, invalid("QueueConfig.DeadLetter", name, "a topic that is not compacted")
	}
	return home(t), nil
}

// deadLetters are a queue's oldest failures.
type deadLetters struct {
	lease.Definition
	failures []lease.Failure
}

func (s *server) relayFailures(ctx context.Context) {
	var pause time.Duration
	for ctx.Err() == nil {
		failed := s.failed.Wait()
		var pending []deadLetters
		s.view(func(st *lease.State) {
			for _, q := range st.Queues {
				if n := min(len(q.Failed), relayRecords); n > 0 {
					pending = append(pending, deadLetters{q.Definition, slices.Clone(q.Failed[:n])})
				}
			}
		})
		if len(pending) == 0 {
			select {
			case <-failed:
			case <-ctx.Done():
			}
			continue
		}
		last := pause
		pause = backoff.Next(pause, 10*time.Millisecond, relayPause)
		for _, letters := range pending {
			if err := s.relay(ctx, letters); err == nil {
				pause = 0
			} else if pause == relayPause && last < relayPause {
				s.log().Warn("cannot deliver dead letters; retrying", zap.String("queue", letters.Name), zap.Error(err))
			}
		}
		if pause > 0 {
			_ = clock.Sleep(ctx, s.env.Clock, pause, nil) // the loop checks ctx
		}
	}
}

// relay sends one batch and settles what the target confirms.
func (s *server) relay(ctx context.Context, letters deadLetters) error {
	target, err := s.deadLetterTarget(ctx, letters.DeadLetter)
	if err != nil {
		return err
	}
	source, topicName := s.leader.Partition(), s.topicName()
	span := relay.Span{Stream: relay.Stream{Source: source, Channel: uint64(letters.Channel)}, First: letters.failures[0].Mark}
	var w window
	var batch topic.BatchBuilder
	batch.Reset(s.env.Clock.Now())
	for _, f := range letters.failures {
		data, err := w.record(s.leader, f.Offset)
		if err != nil {
			return err
		}
		if batch.Count() > 0 && batch.Size()+len(data) > topic.TargetBatchSize/2 {
			break
		}
		r := withOrigin(readRecord(newDecoder(data)), topic.TopicPartition{Topic: topicName, Partition: source.Index}, letters.Name, f)
		batch.Append(&r)
		span.Last = f.Mark
	}
	last, err := relay.Send(ctx, s.host, target, span, batch.Build(topic.BatchInfo{Incarnation: target.Incarnation}))
	if err == nil {
		_, err = s.submit(ctx, 0, lease.Op{Kind: lease.Confirm, Queue: letters.ID, Token: last})
	}
	return err
}

// withOrigin adds the headers of a dead letter, unless that makes it too large.
func withOrigin(r topic.Record, from topic.TopicPartition, queue string, f lease.Failure) topic.Record {
	reason := "exhausted"
	if f.Rejected {
		reason = "rejected"
	}
	header := func(key string, value any) topic.Header {
		return topic.Header{Key: "stele-" + key, Value: fmt.Append(nil, value)}
	}
	letter := r
	letter.Headers = append(letter.Headers, header("topic", from.Topic), header("queue", queue), header("partition", from.Partition),
		header("offset", int64(f.Offset)), header("attempts", f.Attempts), header("reason", reason))
	if letter.Size() > topic.MaxRecordSize {
		return r
	}
	return letter
}
