package fanout

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// saveAfter is how long progress accumulates before the parent logs it.
const saveAfter = time.Second

func (s *server) Run(ctx context.Context) {
	s.servers.Store(s, nil)
	defer s.servers.Delete(s)

	var (
		workers sync.WaitGroup
		senders = map[metastore.Attachment]context.CancelFunc{}
	)
	workers.Go(func() { s.saveProgress(ctx) })
	clock.Loop(ctx, s.env.Meta.CaughtUp(), func() (wake clock.Wake) {
		wake.On = s.env.Meta.WatchTopic(s.leader.Partition().Incarnation)
		if s.sync(ctx, 0) != nil {
			wake.After = backoff.MaxRequest
		}
		s.updateSenders(ctx, senders, &workers)
		return wake
	})

	workers.Wait()
	s.reportDeletion()
}

// updateSenders runs a sender for each cursor that the local metadata describes. It
// replaces the sender of an attachment whose delay has changed.
func (s *server) updateSenders(ctx context.Context, senders map[metastore.Attachment]context.CancelFunc, workers *sync.WaitGroup) {
	cursors, _ := s.cursors()
	find := func(epoch uint64) int {
		return slices.IndexFunc(cursors, func(c fanstate.Cursor) bool { return c.Epoch == epoch })
	}
	_, all := s.env.Meta.Attachments(s.leader.Partition().Incarnation)

	for a, stop := range senders {
		if find(a.Epoch) < 0 || slices.ContainsFunc(all, func(b metastore.Attachment) bool { return b.Epoch == a.Epoch && b != a }) {
			stop()
			delete(senders, a)
		}
	}

	for _, a := range all {
		if i := find(a.Epoch); i >= 0 && senders[a] == nil {
			lifetime, stop := context.WithCancel(ctx)
			senders[a] = stop
			workers.Go(func() {
				s.newSender(a, cursors[i].Anchor).run(lifetime)
				_, current := s.env.Meta.Attachments(a.Parent)
				if ctx.Err() == nil && !slices.ContainsFunc(current, func(b metastore.Attachment) bool { return b.Epoch == a.Epoch }) {
					s.confirmed.Delete(a.Epoch)
				}
			})
		}
	}
}

// saveProgress releases copied records to retention and compaction.
func (s *server) saveProgress(ctx context.Context) {
	for ctx.Err() == nil {
		moved := s.moved.Wait()
		if _, unsaved := s.cursors(); !unsaved {
			select {
			case <-moved:
			case <-ctx.Done():
			}
		} else if clock.Sleep(ctx, saveAfter, nil) == nil {
			cursors, _ := s.cursors()
			_, _ = s.leader.Propose(ctx, fanstate.Progress(cursors).Command()) // still unsaved if it fails
		}
	}
}

// reportDeletion reports the backlog if the server ends because its topic was deleted.
func (s *server) reportDeletion() {
	var end storage.Offset
	final := false
	switch s.describe(s.leader.Partition().Incarnation).State {
	case metastore.TopicDeleting, metastore.TopicDeleted:
		end = s.leader.AwaitClose() // records in flight may still commit
		final = true
	case metastore.TopicRetiring, metastore.TopicRetired:
		_, end, _ = s.leader.Bounds() // the end of the grace period reports it again
	}

	cursors, _ := s.cursors()
	records := backlog(fanstate.Status{End: end, Cursors: cursors})
	if records == 0 {
		return
	}
	if final { // a soft-deleted topic may still be undeleted
		s.lost.Add(records)
	}
	s.log().Warn("topic was deleted before its children received all records", zap.Uint64("records", records))
}
