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
	topic    string // that receives them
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
					pending = append(pending, deadLetters{q.Definition, q.DeadLetterTopic(), slices.Clone(q.Failed[:n])})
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
	target, err := s.deadLetterTarget(ctx, letters.topic)
	if err != nil {
		return err
	}
	span, batch, err := s.buildLetters(letters, target)
	if err != nil {
		return err
	}
	last, err := relay.Send(ctx, s.host, target, span, batch)
	if err != nil {
		return err
	}
	return s.submit(ctx, lease.Op{Kind: lease.Confirm, Queue: letters.ID, Token: last})
}
