package queue

import (
	"context"

	"github.com/stelelog/stele/topic"
)

// traced returns a handler that calls handle in the trace of each message.
func (q *Queue) traced(handle func(context.Context, Message) error) func(context.Context, Message) error {
	p := q.service.env.Propagator
	if p == nil {
		return handle
	}
	return func(ctx context.Context, m Message) error {
		at := topic.Position{Partition: m.Partition, Offset: m.Offset}
		return p.Process(ctx, q.settings.Name, q.topic, at, &m.Record, func(ctx context.Context) error { return handle(ctx, m) })
	}
}
