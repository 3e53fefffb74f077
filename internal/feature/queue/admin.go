package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Stored returns a configuration for a queue of a topic as its status would report it, and
// whether it is invalid.
func Stored(topicName string, c Config) (Config, error) {
	settings, err := settingsOf(c, topicName, "")
	out := configOf(settings)

	// An invalid number may not fit the settings.
	out.MaxAttempts = cmp.Or(c.MaxAttempts, out.MaxAttempts)
	out.Concurrency = c.Concurrency
	out.TenantConcurrency = c.TenantConcurrency
	return out, err
}

// Config returns the current configuration. It needs only partition 0.
func (q *Queue) Config(ctx context.Context) (_ Config, err error) {
	defer q.annotate(&err, "describe")
	catalog, err := q.service.list(ctx, q.home)
	if err != nil {
		return Config{}, unchanged(err)
	}
	for _, def := range catalog {
		if def.ID == q.id {
			return configOf(def.Settings), nil
		}
	}
	return Config{}, ErrNotFound
}

// SwapConfig returns a function that replaces the configuration from with to, or else returns
// metastore.ErrStale. Repeated calls, which must not be concurrent, make the change at most once.
// They return once.ErrExpired if it is no longer known whether one of them has made it.
// It first calls check, and returns its error. A change that check has not seen causes metastore.ErrStale.
func (q *Queue) SwapConfig(from, to Config, check func(context.Context) error) func(context.Context) error {
	var ticket once.Ticket
	return func(ctx context.Context) (err error) {
		defer q.annotate(&err, "configure")
		op, err := q.updateOp(ctx, to)
		if err != nil {
			return err
		}

		isUnchanged := func() error {
			if err := check(ctx); err != nil {
				return err
			}

			current, err := q.Config(ctx)
			if err == nil && current != from {
				return ext.ErrConflict
			}
			return err
		}
		_, err = ext.ChangeIf(ctx, q.service.host, &ticket, isUnchanged, q.service.withTicket(q.home, op))
		if errors.Is(err, ext.ErrConflict) && !errors.Is(err, once.ErrExpired) {
			return metastore.ErrStale
		}
		if err != nil {
			return err
		}
		return q.service.awaitSynced(ctx, q.home)
	}
}

// A Backlog describes the unsettled records of a queue in one partition.
type Backlog struct {
	Depth int64
	// Oldest is the first offset that the queue needs in the log, or else the log's end. Postponed
	// jobs may be older.
	Oldest storage.Offset
}

// Backlogs returns what the queue has left to do in each partition.
func (q *Queue) Backlogs(ctx context.Context) (_ []Backlog, err error) {
	defer q.annotate(&err, "describe")
	n, err := q.service.partitions(ctx, q.home)
	if err != nil {
		return nil, err
	}
	all := make([]Backlog, n)
	return all, unchanged(eachPartition(n, func(p uint32) error {
		request := newRequest(queuestate.V1, q.partition(p), arguments{backlog: true}, queuestate.Op{Kind: kindStatus, Queue: q.id})
		request.Idempotent = true
		response, err := q.service.host.Call(ctx, request)
		if err != nil {
			return err
		}
		all[p], err = decodeBacklog(response)
		return err
	}))
}

// decodeBacklog decodes a response to kindStatus with arguments.backlog, in format V1.
func decodeBacklog(response []byte) (Backlog, error) {
	d := newDecoder(response)
	b := Backlog{Depth: readStatus(d, queuestate.V1).Depth}
	b.Oldest = queuestate.ReadOffset(d)
	return b, d.End()
}

// ReplayAt is Replay with an offset for every partition, which must be in its range.
func (q *Queue) ReplayAt(ctx context.Context, offsets []storage.Offset) (err error) {
	defer q.annotate(&err, "replay")
	starts, err := q.service.resolve(ctx, metastore.Topic{Name: q.topic, Incarnation: q.home.Incarnation}, topic.FromStart())
	if err != nil {
		return err
	}
	if len(offsets) != len(starts) {
		return invalid.Field("the number of positions", len(offsets), fmt.Sprint(len(starts), ", one for each partition"))
	}

	for p, offset := range offsets {
		if offset > starts[p].Offset {
			starts[p].Offset = offset
		} else {
			starts[p].Offset = 0 // see replayStarts
		}
	}
	return q.restart(ctx, starts)
}
