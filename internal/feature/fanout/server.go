package fanout

import (
	"context"
	"errors"
	"sync"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
)

// A server serves a partition's attachments for one term of its leader.
type server struct {
	*Service
	leader ext.Appender

	confirmed sync.Map      // attach epoch to the child's latest fanstate.Position
	moved     notify.Signal // confirmed changed
}

func (s *Service) newServer(l ext.Leader) ext.Server {
	return &server{Service: s, leader: l.(ext.Appender)}
}

func (s *server) Handle(ctx context.Context, body []byte) ([]byte, error) {
	r, err := fanstate.DecodeRequest(body)
	if err != nil {
		return nil, err
	}
	if err := s.sync(ctx, r.Revision); err != nil || r.Kind == fanstate.KindSync {
		return nil, err
	}

	switch {
	case r.Kind != fanstate.KindDeliver:
		err = s.leader.Barrier(ctx)
	case len(r.Batch) == 0:
		_, err = s.leader.Propose(ctx, r.Span.Command())
	default:
		err = s.leader.Append(ctx, r.Batch, r.Span.Append(nil))
	}
	// After ErrMoved, the sender needs the child's actual position to continue from.
	if err != nil && !errors.Is(err, fanstate.ErrMoved) {
		return nil, err
	}

	if r.Kind == fanstate.KindStatus {
		status, err := s.status()
		return status.Encode(), err
	}
	var at fanstate.Position
	s.view(func(st *fanstate.State) { at, err = st.Position(r.Revision) })
	return at.Append(nil), err
}

// sync brings the partition up to the local metadata, and at least to a revision.
func (s *server) sync(ctx context.Context, least uint64) error {
	var stored uint64
	s.view(func(st *fanstate.State) { stored = st.Revision })

	p := s.leader.Partition()
	revision, all := s.env.Meta.Attachments(p.Incarnation)
	if max(stored, revision) < least {
		if err := s.env.Meta.Barrier(ctx); err != nil {
			return err
		}
		if revision, all = s.env.Meta.Attachments(p.Incarnation); revision < least {
			return metastore.ErrUnavailable
		}
	}
	if revision <= stored {
		return nil
	}

	c := fanstate.Sync{Revision: revision}
	for _, a := range all {
		if a.Child == p.Incarnation {
			c.Inbound = a.Epoch
		} else {
			// A partition that was added after the attachment has only records that the child must get.
			c.Children = append(c.Children, fanstate.Child{Epoch: a.Epoch, FromStart: p.Index >= a.Partitions})
		}
	}
	_, err := s.leader.Propose(ctx, c.Command())
	return err
}

// cursors returns the cursors with their latest positions, and whether any is unsaved.
func (s *server) cursors() (all []fanstate.Cursor, unsaved bool) {
	s.view(func(st *fanstate.State) { all = append(all, st.Cursors...) })
	for i, c := range all {
		if at, ok := s.confirmed.Load(c.Epoch); ok && at != c.Position {
			all[i].Position = at.(fanstate.Position)
			unsaved = true
		}
	}
	return all, unsaved
}

// status counts removed records as lost even if the child has not been told yet.
func (s *server) status() (fanstate.Status, error) {
	cursors, _ := s.cursors()
	start, end, err := s.leader.Bounds()
	for i, c := range cursors {
		cursors[i].Position = skipTo(c.Position, start)
		end = max(end, c.Position.Offset)
	}
	return fanstate.Status{End: end, Cursors: cursors}, err
}

func (s *server) view(f func(*fanstate.State)) {
	s.leader.View(func(m ext.Machine) { f(m.(*fanstate.State)) })
}

func (s *server) log() *zap.Logger {
	p := s.leader.Partition()
	return s.env.Logger.With(zap.String("topic", s.describe(p.Incarnation).Name), zap.Uint32("partition", p.Index))
}
