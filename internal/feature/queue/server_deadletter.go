package queue

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/metastore"
)

// relayRecords is the limit of dead letters in a batch.
const relayRecords = 512

// deadLetterTarget looks up a dead-letter topic that a caller named.
func (s *Service) deadLetterTarget(ctx context.Context, name string) (ext.Partition, error) {
	t, err := s.topics.DescribeTopic(ctx, name)
	if err == nil {
		err = cmp.Or(admit.Topic(&t), admit.Ordinary(ctx, s.env.Meta, name))
	}
	return letterPartition(t, err)
}

// letterPartition returns the partition that receives dead letters, given the result of a
// lookup. It is always partition 0, so that adding partitions cannot reroute a retry.
func letterPartition(t metastore.Topic, err error) (ext.Partition, error) {
	if err != nil {
		return ext.Partition{}, fmt.Errorf("dead-letter topic: %w", err)
	}
	if t.Config.Compact { // it would drop letters with equal keys
		return ext.Partition{}, invalid.Field("QueueConfig.DeadLetter", t.Name, "a topic that is not compacted")
	}
	return home(t), nil
}

// deadLetters are a queue's oldest failures.
type deadLetters struct {
	queuestate.Definition
	topic    string // that receives them
	failures []queuestate.Failure
}

// relayFailures runs a stream for each queue that has dead letters.
func (s *server) relayFailures(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()

	streams := send.Group[queuestate.Token]{
		Life:   ctx,
		Sender: s.env.Sender,
		Go:     func(f func()) bool { running.Go(f); return true },
		Open: func(id queuestate.Token) send.Stream {
			source := letterSource{s, id}
			letters := source.oldest()
			return send.Stream{
				Source:  source,
				Topic:   letters.topic,
				Logger:  s.log().With(zap.String("queue", letters.Name)),
				What:    fmt.Sprintf("queue %s, dead-letter topic %s", letters.Name, letters.topic),
				Problem: problem.DeadLettersBlocked,
				Subject: problem.Subject{Topic: s.topicName(), Queue: letters.Name},
			}
		},
	}

	clock.Loop(ctx, nil, func() clock.Wake {
		failed := s.failed.Wait()
		s.view(func(st *queuestate.State) {
			for _, q := range st.Queues {
				if len(q.Failed) > 0 {
					streams.Wake(q.ID)
				}
			}
		})
		return clock.Wake{On: failed}
	})
}

// A letterSource is the send.Source of one queue's dead letters.
type letterSource struct {
	server *server
	queue  queuestate.Token
}

func (l letterSource) oldest() (letters deadLetters) {
	l.server.view(func(st *queuestate.State) {
		for _, q := range st.Queues {
			if q.ID == l.queue {
				letters = deadLetters{q.Definition, q.DeadLetterTopic(), slices.Clone(q.Failed[:min(len(q.Failed), relayRecords)])}
			}
		}
	})
	return letters
}

func (l letterSource) Next(maxBytes int) (send.Request, error) {
	s := l.server
	letters := l.oldest()
	if len(letters.failures) == 0 {
		return send.Request{}, nil
	}

	target, err := letterPartition(s.env.Meta.Topic(letters.topic))
	if err != nil {
		return send.Request{}, err
	}
	span, batch, err := s.buildLetters(letters, target, min(maxBytes, letterBytes))
	return send.Request{
		Bytes: len(batch),
		Send: func(ctx context.Context) error {
			last, err := copystate.Send(ctx, s.host, target, span, batch)
			if err != nil {
				return err
			}

			// The queue forgets a failure only once the dead-letter topic has its letter.
			return s.submit(ctx, queuestate.Op{Kind: queuestate.Confirm, Queue: l.queue, Token: last})
		},
	}, err
}
