package txn

import (
	"cmp"
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/feature/group"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Config mirrors stele.TransactorConfig, which documents it.
type Config struct {
	Name     string
	Consumer *group.Consumer
}

// A Transactor implements stele.Transactor, which documents it and its methods.
type Transactor struct {
	service     *Service
	consumer    *group.Consumer
	home        ext.Partition
	session     txnstate.SessionID
	nonce       uint64 // shows that the session is this transactor's
	lifetime    context.Context
	endLifetime context.CancelFunc
	pool        *Pool             // if not nil, it commits the transactions, and there is no session
	limiter     *overload.Limiter // of its commits; nil with a consumer or a pool

	turn     chan struct{} // held until a commit is decided
	sequence uint64        // guarded by turn
}

// NewTransactor opens a transactor, which must be closed. ctx bounds only the call.
// An invalid configuration gives a *metastore.InvalidError.
func (s *Service) NewTransactor(ctx context.Context, cfg Config) (_ *Transactor, err error) {
	t := &Transactor{service: s, consumer: cfg.Consumer, turn: make(chan struct{}, 1)}
	r := txnstate.Request{Op: txnstate.OpOpen, Name: cfg.Name, Nonce: s.env.Rand()}
	t.home, r.Group, err = s.groups.Home(ctx, cfg.Consumer, cmp.Or(cfg.Name, fmt.Sprint(r.Nonce)))
	if err == nil {
		err = t.open(ctx, r)
	}
	if err != nil {
		return nil, fmt.Errorf("txn: open transactor: %w", err)
	}

	// A commit with offsets is never shed, because its records would only be processed again.
	if cfg.Consumer == nil {
		t.limiter = s.host.Overload().NewLimiter(t.lifetime, "the transactor")
	}
	return t, nil
}

// open opens a session at t.home.
func (t *Transactor) open(ctx context.Context, r txnstate.Request) (err error) {
	response := txnstate.Response{Status: txnstate.Again}
	for err == nil && response.Status == txnstate.Again {
		r.Session = response.Session
		response, err = t.call(ctx, r.Encode())
	}
	if err != nil {
		return err
	}
	t.session = response.Session
	t.nonce = r.Nonce
	t.lifetime, t.endLifetime = context.WithCancel(t.service.env.Life)
	return nil
}

// Begin implements stele.Transactor.Begin.
func (t *Transactor) Begin() *Tx {
	tx := &Tx{t: t, output: t.service.router.NewBuffer(MaxSize), input: noInput{}}
	if t.consumer != nil {
		tx.input = t.consumer.NewInput()
	}
	return tx
}

// Close implements stele.Transactor.Close.
func (t *Transactor) Close(ctx context.Context) error {
	if ctx == nil {
		return topic.ErrNoContext
	}
	err := t.takeTurn(ctx)
	if err == nil {
		defer t.endTurn()
	}
	if t.lifetime.Err() != nil {
		return nil
	}

	t.end()
	if err != nil {
		return fmt.Errorf("txn: close during a commit: %w", raftlog.UnknownCause(ctx))
	}
	return nil
}

// end ends the transactor's lifetime, and closes its session in the background.
func (t *Transactor) end() {
	t.endLifetime()
	t.service.host.Go(func() { // if this fails, the session is evicted in time
		_, _ = t.call(t.service.env.Life, txnstate.Request{Op: txnstate.OpClose, Session: t.session, Nonce: t.nonce}.Encode())
	})
}

// takeTurn succeeds if the turn is free, even if ctx has ended.
func (t *Transactor) takeTurn(ctx context.Context) error {
	select {
	case t.turn <- struct{}{}:
		return nil
	default:
	}
	select {
	case t.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}
}

func (t *Transactor) endTurn() { <-t.turn }

// closed returns the error for a transactor whose lifetime has ended.
func (t *Transactor) closed() error { return raftlog.Retry(ext.Ended(t.lifetime)) }

func (t *Transactor) interrupted(ctx context.Context) error {
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case t.lifetime.Err() != nil:
		return t.closed()
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	}
	return nil
}

func (t *Transactor) call(ctx context.Context, request []byte) (txnstate.Response, error) {
	b, err := t.service.host.Call(ctx, ext.Request{To: t.home, Feature: ext.Transactions, Body: request, Idempotent: true})
	if err != nil {
		return txnstate.Response{}, err
	}
	return txnstate.DecodeResponse(b)
}

// insist repeats a request until it has a final response, is refused, or ctx or the
// node ends.
func (t *Transactor) insist(ctx context.Context, body []byte) (r txnstate.Response, _ error) {
	retrier := request.Retrier{Again: request.NotRefused, Life: t.service.env.Life}
	for {
		err := retrier.Do(ctx, func() (err error) { r, err = t.call(ctx, body); return err })
		if err != nil || r.Status != txnstate.Again {
			return r, err
		}
	}
}

// awaitReplicas waits, in a growing cluster, until the coordinator is as durable as the
// targets or has all of its replicas.
func (t *Transactor) awaitReplicas(ctx context.Context, targets []ext.Partition) error {
	env := &t.service.env
	for {
		home, err := env.Meta.TopicByIncarnation(t.home.Incarnation)
		if err != nil {
			return err
		}

		have := len(home.Partitions[t.home.Index].Replicas)
		want := 0
		for i := 0; have < int(home.Config.Replicas) && i < len(targets); i++ {
			if target, _ := env.Meta.TopicByIncarnation(targets[i].Incarnation); uint(targets[i].Index) < uint(len(target.Partitions)) {
				want = max(want, len(target.Partitions[targets[i].Index].Replicas))
			}
		}
		if have >= want {
			return nil
		}

		_ = clock.Sleep(ctx, backoff.MaxRequest, t.lifetime.Done())
		if err := t.interrupted(ctx); err != nil {
			return fmt.Errorf("the coordinator has %d of %d replicas: %w", have, home.Config.Replicas, err)
		}
	}
}
