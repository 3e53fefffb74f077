package queue

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

var errSpreading = raftlog.Retry(errors.New("a partition is unavailable"))

// A coverage is a revision of the catalog and the number of partitions that have it.
type coverage struct {
	revision   queuestate.Token
	partitions int
}

// revisionOf returns the revision under which the catalog is sent. After a forced
// recovery it supersedes any that partition 0 has lost.
func (s *server) revisionOf(st *queuestate.State) queuestate.Token {
	if epoch := ext.EpochOf(s.leader.Term()); epoch > st.Revision.Epoch {
		return queuestate.Token{Epoch: epoch}
	}
	return st.Revision
}

// spreadCatalog keeps the catalog of the other partitions current, including
// partitions that are added later.
func (s *server) spreadCatalog(ctx context.Context) {
	var stored []queuestate.Token // by partition
	var pause backoff.Request
	for ctx.Err() == nil {
		revised := s.revised.Wait()
		resized := s.env.Meta.WatchTopic(s.leader.Partition().Incarnation)
		for n := s.knownPartitions(s.leader.Partition()); len(stored) < n; {
			stored = append(stored, queuestate.Token{})
		}

		var revision queuestate.Token
		s.view(func(st *queuestate.State) { revision = s.revisionOf(st) })
		stored[0] = revision
		behind := func(t queuestate.Token) bool { return t != revision }
		if slices.ContainsFunc(stored, behind) {
			_ = eachPartition(len(stored), func(p uint32) error {
				if behind(stored[p]) && s.sendCatalog(ctx, p) {
					stored[p] = revision
				}
				return nil
			})
		}

		if slices.ContainsFunc(stored, behind) {
			pause.Wait(ctx, nil)
			continue
		}

		pause = backoff.Request{}
		s.spread.Store(&coverage{revision, len(stored)})
		s.synced.Broadcast()

		select {
		case <-revised:
		case <-resized:
		case <-ctx.Done():
		}
	}
}

// sendCatalog reports whether a partition needs no further attempt.
func (s *server) sendCatalog(ctx context.Context, p uint32) bool {
	op := queuestate.Op{Kind: queuestate.Sync}
	s.view(func(st *queuestate.State) {
		op.Token = s.revisionOf(st)
		op.Definitions = st.Catalog(int(p))
	})
	request := newRequest(s.commandFormat(), ext.Partition{Incarnation: s.leader.Partition().Incarnation, Index: p}, arguments{}, op)
	request.Once = true
	ctx, cancel := clock.CancelAfter(ctx, patience) // the other partitions wait for this round
	defer cancel()
	_, err := s.host.Call(ctx, request)
	return err == nil || errors.Is(err, topic.ErrLost)
}

// storeCatalog serves queuestate.Sync. The catalog may pause, replay or delete a queue, so it also waits for the
// jobs leased ahead.
func (s *server) storeCatalog(ctx context.Context, r *request) error {
	var known bool
	s.view(func(st *queuestate.State) { known = st.Revision.Compare(r.op.Token) >= 0 })
	if !known {
		if _, err := s.answer(ctx, r); err != nil {
			return err
		}
	}
	return s.awaitAhead(ctx, time.Now())
}

// serveSynced serves kindSynced, which follows each change of the catalog. It waits for the jobs that partition 0
// has leased ahead, as storeCatalog does for those of the others.
func (s *server) serveSynced(ctx context.Context) error {
	changed := time.Now()
	if err := s.awaitSpread(ctx); err != nil {
		return err
	}
	return s.awaitAhead(ctx, changed)
}

// awaitCover is awaitSpread with current metadata. Without queues it does not wait.
func (s *server) awaitCover(ctx context.Context) error {
	if err := s.env.Meta.Barrier(ctx); err != nil {
		return raftlog.Retry(err)
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return err
	}

	var queues int
	s.view(func(st *queuestate.State) { queues = len(st.Queues) })
	if queues == 0 {
		return nil
	}
	return s.awaitSpread(ctx)
}

// awaitSpread waits until every partition has the current catalog or a later one.
func (s *server) awaitSpread(ctx context.Context) error {
	if err := s.leader.Barrier(ctx); err != nil {
		return err
	}
	var revision queuestate.Token
	s.view(func(st *queuestate.State) { revision = st.Revision })
	partitions := s.knownPartitions(s.leader.Partition())

	ctx, cancel := clock.CancelAfter(ctx, s.env.CallTimeout/2)
	defer cancel()
	for {
		synced := s.synced.Wait()
		if t := s.spread.Load(); t != nil && t.revision.Compare(revision) >= 0 && t.partitions >= partitions {
			return nil
		}
		select {
		case <-synced:
		case <-ctx.Done():
			return errSpreading
		}
	}
}
