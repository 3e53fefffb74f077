package server

import (
	"context"
	"errors"
	"math"
	"net/http"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A queueRequest holds the parsed parameters of any queue route.
type queueRequest struct {
	topic, name    string
	config         stele.QueueConfig
	limit          int
	wait, duration time.Duration
	messages       []stele.QueueMessage
}

func parseQueueRequest(r *http.Request, p *params) (q queueRequest) {
	duration := func(name string, absent time.Duration) time.Duration {
		if !p.values.Has(name) {
			return absent
		}
		d, err := units.ParseDuration(p.values.Get(name))
		if err != nil || d < 0 {
			p.fail("%s=%q: want a duration such as 30s", name, p.values.Get(name))
		}
		return d
	}
	start, err := api.ParseFrom(p.values.Get("from"))
	if err != nil {
		p.fail("%v", err)
	}
	q.topic, q.name = r.PathValue("topic"), r.PathValue("queue")
	q.config = stele.QueueConfig{
		Start: start, Visibility: duration("visibility", 0), DeadLetter: p.values.Get("dead-letter"),
		MaxAttempts: int(p.number("max-attempts", math.MaxInt32, 0)),
	}
	q.limit, q.wait, q.duration = int(p.number("max", 1000, 1)), duration("wait", time.Second), duration("for", 0)
	if q.wait == 0 {
		p.fail("wait=0: want a positive duration")
	}
	for text := range strings.FieldsFuncSeq(p.values.Get("receipts"), func(c rune) bool { return c == ',' }) {
		var m stele.QueueMessage
		if err := m.Receipt.UnmarshalText([]byte(text)); err != nil {
			p.fail("%v", err)
		}
		q.messages = append(q.messages, m)
	}
	return q
}

// queueRoute adapts f to a route with the given parameters.
func queueRoute(f func(context.Context, queueRequest) (any, error), known ...string) handler {
	return lookup(func(ctx context.Context, r *http.Request, p *params) (any, error) {
		request := parseQueueRequest(r, p)
		if p.err != nil {
			return nil, p.err
		}
		return f(ctx, request)
	}, known...)
}

func (s *Server) createQueue(ctx context.Context, r queueRequest) (any, error) {
	_, err := s.node.CreateQueue(ctx, r.topic, r.name, r.config)
	return struct{}{}, err
}

func (s *Server) deleteQueue(ctx context.Context, r queueRequest) (any, error) {
	return struct{}{}, s.node.DeleteQueue(ctx, r.topic, r.name)
}

func (s *Server) listQueues(ctx context.Context, r queueRequest) (any, error) {
	names, err := s.node.ListQueues(ctx, r.topic)
	all := []api.QueueStatus{}
	for _, name := range names {
		var st stele.QueueStatus
		q, err := s.node.OpenQueue(ctx, r.topic, name)
		if err == nil {
			st, err = q.Status(ctx)
		}
		if errors.Is(err, stele.ErrQueueNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		all = append(all, api.QueueStatus{
			Name: name, Depth: st.Depth, Leased: st.Leased, Delayed: st.Delayed, Failed: st.Failed,
			OldestAge: st.OldestAge.String(), Acked: st.Acked, DeadLettered: st.DeadLettered, Removed: st.Removed,
		})
	}
	return all, err
}

// queueActions lists the parameters of each action on an existing queue.
var queueActions = map[string][]string{
	"receive": {"max", "wait"}, "replay": {"from"},
	"ack": {"receipts"}, "reject": {"receipts"}, "nack": {"receipts", "for"}, "extend": {"receipts", "for"},
}

func (s *Server) useQueue(w http.ResponseWriter, r *http.Request) error {
	action := r.PathValue("action")
	if queueActions[action] == nil {
		return badRequest("action %q: want receive, ack, nack, extend, reject or replay", action)
	}
	return queueRoute(func(ctx context.Context, r queueRequest) (any, error) {
		q, err := s.node.OpenQueue(ctx, r.topic, r.name)
		switch {
		case err != nil:
		case action == "receive":
			return s.receive(ctx, q, r)
		case action == "replay":
			err = q.Replay(ctx, r.config.Start)
		case len(r.messages) == 0:
			err = badRequest("receipts is missing")
		case action == "ack":
			err = q.Ack(ctx, r.messages...)
		case action == "nack":
			err = q.Nack(ctx, r.duration, r.messages...)
		case action == "extend":
			err = q.Extend(ctx, r.duration, r.messages...)
		default:
			err = q.Reject(ctx, r.messages...)
		}
		return struct{}{}, err
	}, queueActions[action]...)(w, r)
}

// receive returns an empty list if the wait ends or the server stops.
func (s *Server) receive(ctx context.Context, q *stele.Queue, r queueRequest) ([]api.QueueMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, r.wait)
	defer cancel()
	defer context.AfterFunc(s.life, cancel)()
	messages, err := q.Receive(ctx, r.limit)
	if err != nil && ctx.Err() == nil {
		return nil, err
	}
	all := make([]api.QueueMessage, len(messages))
	for i, m := range messages {
		all[i] = api.QueueMessage{RecordLine: api.LineOf(m.Partition, m.Offset, &m.Record), Attempt: m.Attempt, Receipt: m.Receipt}
	}
	return all, nil
}
