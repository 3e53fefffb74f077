package txn

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/group"
	"github.com/stelelog/stele/metastore"
)

// Run adds no more input to a transaction of this size or age.
const (
	runSize = 1 << 20
	runTime = 100 * time.Millisecond
)

// Func mirrors stele.TransformFunc.
type Func func(ctx context.Context, tx *Tx, r group.Record) error

// Run implements stele.Transactor.Run.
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
	defer context.AfterFunc(t.lifetime, cancel)()
	driver := t.consumer.Drive()
	defer driver.Stop()
	committing, stop := driver.Graceful(ctx)
	defer stop()

	for {
		records, err := t.consumer.Poll(polling)
		if err != nil && t.lifetime.Err() != nil {
			return t.closed()
		}

		for err == nil && len(records) > 0 {
			records, err = t.step(committing, records, func(tx *Tx, r *group.Record) error {
				if err := t.interrupted(ctx); err != nil {
					return err
				}
				if err := driver.Handle(ctx, r, func(ctx context.Context) error { return f(ctx, tx, *r) }); err != nil {
					return fmt.Errorf("txn: transform %w", err)
				}
				return nil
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

	began := time.Now()
	output := tx.output
	all := len(records)
	limit := t.service.env.Admit.Limit

	for ; len(records) > 0 && output.Size() < limit.Quarter(runSize) && time.Since(began) < runTime; records = records[1:] {
		// Under a message limit, f may get the record again (see below), so its changes must not last.
		original := records[0].Record
		if limit.Half(MaxSize) < MaxSize {
			records[0].Record = batch.CloneRecord(original)
		}

		output.Save()
		err := f(tx, &records[0])
		records[0].Record = original
		if err != nil {
			output.Restore()
			if len(records) < all {
				err = t.salvage(ctx, tx, err)
			}
			return nil, err
		}

		if len(records) < all && output.Size() > limit.Half(MaxSize) {
			output.Restore() // this record's output may fit the transport only in a transaction of its own
			break
		}
		if err := tx.Consumed(records[0]); err != nil {
			return nil, err
		}
	}

	err := t.commitWhenRoom(ctx, tx)
	if errors.Is(err, group.ErrRevoked) || errors.Is(err, admit.ErrReplaced) {
		return nil, nil // the consumer was rewound
	}
	return records, err
}

// salvage commits the records before a failure, and returns that failure.
func (t *Transactor) salvage(ctx context.Context, tx *Tx, failure error) error {
	if err := t.commitWhenRoom(ctx, tx); err != nil {
		return fmt.Errorf("%w (the last commit failed: %v)", failure, err)
	}
	tx.input.Rewind() // to the failed record
	return failure
}

// commitWhenRoom does not wait for the delivery, because a group's transactions arrive in order anyway.
func (t *Transactor) commitWhenRoom(ctx context.Context, tx *Tx) error {
	return request.Retrier{Again: request.On(ErrBacklogFull)}.Do(ctx, func() error { return tx.commitDurably(ctx) })
}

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
