package txn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/group"
)

// Run adds no more input to a transaction of this size or age.
const (
	runSize = 1 << 20
	runTime = 100 * time.Millisecond
)

// A Func transforms one record by producing up to 7 MiB to tx. It must not keep tx or
// call its other methods. It may be called more than once for a record, but the output
// of only one call is committed.
type Func func(ctx context.Context, tx *Tx, r group.Record) error

// Run polls the transactor's consumer, calls f for each record, and commits the output
// together with the offsets, many records to a transaction. It rides out rebalances,
// failures of other nodes and a full backlog.
//
// Run always returns an error: one of Poll or Commit, or one that wraps f's error or
// describes its panic. The records of the unfinished transaction are delivered again,
// to the next Run or the next owner.
func (t *Transactor) Run(ctx context.Context, f Func) error {
	if t.consumer == nil {
		return noConsumer()
	}
	if err := f.check(); err != nil {
		return err
	}
	if err := t.interrupted(ctx); err != nil {
		return err
	}
	if err := t.takeTurn(ctx); err != nil { // an earlier Run may have left a commit
		return err
	}
	t.Begin().input.Rewind()
	t.endTurn()
	polling, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.life, cancel)()
	site := hostcall.NewSite(t.service.env.Logger, "transform")
	for {
		records, err := t.consumer.Poll(polling)
		if err != nil && t.life.Err() != nil {
			return t.closed()
		}
		for err == nil && len(records) > 0 {
			records, err = t.step(ctx, records, func(tx *Tx, r *group.Record) error {
				return site.Do(func() error { return f(ctx, tx, *r) })
			})
		}
		if err != nil {
			return err
		}
	}
}

func (f Func) check() error {
	if f == nil {
		return &metastore.InvalidError{Field: "f", Value: "nil", Allowed: "a function"}
	}
	return nil
}

// step commits one transaction and returns the records that remain to be processed.
func (t *Transactor) step(ctx context.Context, records []group.Record, f func(*Tx, *group.Record) error) ([]group.Record, error) {
	tx := t.Begin()
	defer tx.Abort()
	for began, output := now(), tx.output; len(records) > 0 && output.Size() < runSize && now().Sub(began) < runTime; records = records[1:] {
		if err := cmp.Or(t.interrupted(ctx), tx.Consumed(records[:1]...)); err != nil {
			return nil, err
		}
		r := &records[0]
		if err := f(tx, r); err != nil {
			return nil, raftlog.Unknown(fmt.Errorf("txn: transform %s/%d at offset %d: %w", r.Topic, r.Partition, r.Offset, err))
		}
	}
	for pause := new(backoff.Request); ; pause.Wait(ctx, t.service.env.Clock, nil) {
		switch err := tx.Commit(ctx); {
		case errors.Is(err, group.ErrRevoked):
			return nil, nil // the consumer was rewound
		case !errors.Is(err, ErrBacklogFull):
			return records, err
		}
	}
}

func now() time.Time { return clock.System().Now() }

// Transform joins a consumer group, calls [Transactor.Run], and leaves the group.
func (s *Service) Transform(ctx context.Context, cfg group.Config, f Func) error {
	if err := f.check(); err != nil {
		return err
	}
	c, err := s.groups.NewConsumer(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.Close(ctx) // if either Close fails, the coordinator cleans up
	t, err := s.NewTransactor(ctx, Config{Consumer: c})
	if err != nil {
		return err
	}
	defer t.Close(ctx)
	return t.Run(ctx, f)
}
