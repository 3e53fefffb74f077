package service

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// Producer returns the service's producer, which has [stele.CodecAuto] and otherwise default
// settings. All callers get the same one, so that their records share batches. They must not close
// it: Stop does, once the workers have returned. Errors are those of [stele.Node.NewProducer].
func (s *Service) Producer() (_ *stele.Producer, err error) {
	shared := &s.producer
	shared.mu.Lock()
	defer shared.mu.Unlock()
	switch {
	case shared.closed:
		return nil, raftlog.Retry(stele.ErrClosed)
	case shared.producer == nil:
		shared.producer, err = s.Node.NewProducer(stele.ProducerConfig{Codec: stele.CodecAuto})
	}
	return shared.producer, err
}

// A sharedProducer is created at its first use, because a node that is still joining has none.
type sharedProducer struct {
	mu       sync.Mutex
	producer *stele.Producer
	closed   bool
}

// flushWithin reports whether all records have had their results within limit. It leaves the producer open.
// lost is the failure that no callback has received, which Flush returns only once.
func (p *sharedProducer) flushWithin(limit time.Duration) (flushed bool, lost error) {
	p.mu.Lock()
	producer := p.producer
	p.mu.Unlock()
	if producer == nil {
		return true, nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()

	err := producer.Flush(ctx)
	if errors.Is(err, raftlog.ErrOutcomeUnknown) {
		return true, err
	}

	// Flush also fails if the node has ended, which has given each record its result.
	return !errors.Is(err, context.DeadlineExceeded), nil
}

func (p *sharedProducer) close(ctx context.Context) error {
	p.mu.Lock()
	producer := p.producer
	p.closed = true
	p.mu.Unlock()
	if producer == nil {
		return nil
	}
	return producer.Close(ctx)
}
