package fanout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// maxCalls bounds the concurrent requests of an operation on all partitions.
const maxCalls = 32

// Config mirrors stele.AttachConfig, which documents it.
type Config struct {
	Delay time.Duration
}

// A Service is a node's part in all attachments. It is safe for concurrent use and
// stops with its topic.Manager. A stele.Node has one built in.
type Service struct {
	topics *topic.Manager
	host   ext.Host
	env    ext.Env

	encoders  sync.Pool // of *encoder
	unapplied unappliedDelays

	servers      sync.Map // set of the running *server
	copied, lost atomic.Uint64
}

// NewService starts serving attachments. Every node of a cluster must call it once.
// bufferBytes, raised to at least 1 MiB, is the node's budget for batches in flight to one
// topic, from attachments, transactions, ingress and dead letters. A larger batch is sent
// alone.
func NewService(topics *topic.Manager, bufferBytes int) *Service {
	host := topics.Internals()
	s := &Service{topics: topics, host: host, env: host.Env()}
	s.unapplied.env = &s.env
	s.env.Sender.SetBudget(bufferBytes)
	s.encoders.New = func() any { return new(encoder) }
	host.Serve(ext.Fanout, s.newServer)
	host.AfterAdd(s.cover)
	host.Go(s.watchLinks)
	return s
}

// Attach attaches child to parent. Every record appended to the parent after it
// returns nil is copied. It may be repeated. See [metastore.Store.Attach] for errors.
func (s *Service) Attach(ctx context.Context, parent, child string, cfg Config) (err error) {
	defer annotate(&err, "attach %.80q to %.80q", child, parent)
	ids, err := s.resolve(ctx, parent, child)
	if err = cmp.Or(err, admit.Ordinary(ctx, s.env.Meta, parent), admit.Ordinary(ctx, s.env.Meta, child)); err != nil {
		return err
	}
	if err := s.env.Meta.Attach(ctx, ids[0], ids[1], cfg.Delay); err != nil {
		return err
	}
	if err := s.awaitChange(ctx, ids[0]); err != nil {
		return err
	}

	s.unapplied.declare(ids[1], declaredDelay{parent: parent, child: child, delay: cfg.Delay})
	return nil
}

// SetDelay changes the delay of an attachment in place. It may be repeated. See [metastore.Store.SetDelay] for errors.
func (s *Service) SetDelay(ctx context.Context, parent, child string, delay time.Duration) (err error) {
	defer annotate(&err, "set the delay from %.80q to %.80q", parent, child)
	ids, err := s.resolve(ctx, parent, child)
	if err != nil {
		return err
	}
	if err := s.env.Meta.SetDelay(ctx, ids[0], ids[1], delay); err != nil {
		return err
	}
	return s.awaitChange(ctx, ids[0])
}

// Detach ends an attachment and abandons its backlog. No record arrives after it
// returns nil or ErrNotAttached. It may be repeated.
func (s *Service) Detach(ctx context.Context, parent, child string) (err error) {
	defer annotate(&err, "detach %.80q from %.80q", child, parent)
	ids, err := s.resolve(ctx, parent, child)
	if err != nil {
		return err
	}

	revision, all := s.env.Meta.Attachments(ids[1])
	if revision == 0 {
		return metastore.ErrNotAttached
	}
	i := slices.IndexFunc(all, func(a metastore.Attachment) bool { return a.Parent == ids[0] && a.Child == ids[1] })
	if i >= 0 {
		if err := s.env.Meta.Detach(ctx, all[i]); err != nil {
			return err
		}
	}

	// Without an attachment, this completes an earlier call whose outcome was unknown.
	if err := s.awaitChange(ctx, ids[1], ids[0]); err != nil || i >= 0 {
		return err
	}
	return metastore.ErrNotAttached
}

// resolve returns the incarnations of the named topics after a linearizable read.
func (s *Service) resolve(ctx context.Context, names ...string) (ids []storage.Incarnation, err error) {
	if ctx == nil {
		return nil, topic.ErrNoContext
	}
	if err := s.env.Meta.Barrier(ctx); err != nil {
		return nil, err
	}
	for _, name := range names {
		t, err := s.topics.DescribeTopic(ctx, name)
		if err != nil {
			return nil, err
		}
		ids = append(ids, t.Incarnation)
	}
	return ids, nil
}

// awaitChange waits until the partitions of the topics have the latest attachments.
func (s *Service) awaitChange(ctx context.Context, ids ...storage.Incarnation) error {
	err := s.env.Meta.Barrier(ctx)
	for i := 0; err == nil && i < len(ids); i++ {
		err = s.syncTopic(ctx, ids[i])
	}
	if err != nil {
		return raftlog.Unknown(fmt.Errorf("the change is stored and will reach the partitions later: %w", err))
	}
	return nil
}

// cover waits until added partitions hold their records for the topic's children.
func (s *Service) cover(ctx context.Context, t metastore.Topic) error {
	if _, all := s.env.Meta.Attachments(t.Incarnation); len(all) == 0 {
		return nil
	}
	return s.syncTopic(ctx, t.Incarnation)
}

// syncTopic skips deleted and lost partitions, which neither send nor accept records.
func (s *Service) syncTopic(ctx context.Context, id storage.Incarnation) error {
	revision, _ := s.env.Meta.Attachments(id)
	_, err := s.callAll(ctx, id, fanstate.Request{Kind: fanstate.KindSync, Revision: revision})
	if errors.Is(err, topic.ErrTopicDeleted) {
		return nil
	}
	return err
}

// callAll sends a request to each partition. A lost partition has a nil response.
func (s *Service) callAll(ctx context.Context, id storage.Incarnation, r fanstate.Request) ([][]byte, error) {
	t, err := s.env.Meta.TopicByIncarnation(id)
	if err != nil {
		return nil, err
	}

	body := r.Encode()
	responses := make([][]byte, len(t.Partitions))
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(maxCalls)
	for p := range responses {
		calls.Go(func() (err error) {
			to := ext.Partition{Incarnation: id, Index: uint32(p)}
			responses[p], err = s.host.Call(ctx, ext.Request{To: to, Feature: ext.Fanout, Body: body, Idempotent: true})
			if err == nil || errors.Is(err, topic.ErrLost) {
				return nil
			}
			return fmt.Errorf("partition %s/%d: %w", t.Name, p, err)
		})
	}
	return responses, calls.Wait()
}

// describe returns a topic from local metadata, or the zero Topic.
func (s *Service) describe(id storage.Incarnation) metastore.Topic {
	t, _ := s.env.Meta.TopicByIncarnation(id)
	return t
}

func annotate(err *error, format string, args ...any) {
	if *err != nil {
		*err = fmt.Errorf("fanout: %s: %w", fmt.Sprintf(format, args...), *err)
	}
}
