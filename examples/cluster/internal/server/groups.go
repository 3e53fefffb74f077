package server

import (
	"context"
	"errors"
	"math"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/cluster/internal/api"
)

// groupError gives the errors of consumer groups their HTTP status.
func groupError(err error) error {
	switch {
	case errors.Is(err, stele.ErrGroupNotFound):
		return &requestError{http.StatusNotFound, stele.OutcomeRefused, err.Error()}
	case errors.Is(err, stele.ErrGroupActive):
		return &requestError{http.StatusConflict, stele.OutcomeRefused, err.Error()}
	}
	return err
}

func (s *Server) listGroups(ctx context.Context, _ *http.Request, _ *params) ([]string, error) {
	names, err := s.node.ListGroups(ctx)
	return append([]string{}, names...), err
}

func (s *Server) describeGroup(ctx context.Context, r *http.Request, _ *params) (api.Group, error) {
	info, err := s.node.DescribeGroup(ctx, r.PathValue("group"))
	g := api.Group{Name: info.Name, Lag: info.Lag, Rebalancing: info.Rebalancing, Members: []api.GroupMember{}, Partitions: []api.GroupPartition{}}
	for _, m := range info.Members {
		g.Members = append(g.Members, api.GroupMember(m))
	}
	for _, p := range info.Partitions {
		g.Partitions = append(g.Partitions, api.GroupPartition(p))
	}
	return g, groupError(err)
}

func (s *Server) deleteGroup(ctx context.Context, r *http.Request, _ *params) (string, error) {
	name := r.PathValue("group")
	return "deleted " + name, groupError(s.node.DeleteGroup(ctx, name))
}

func (s *Server) resetGroup(ctx context.Context, r *http.Request, p *params) (string, error) {
	var partitions []uint32
	if n := p.number("partition", math.MaxUint32, -1); n >= 0 {
		partitions = []uint32{uint32(n)}
	}
	to, err := api.ParsePosition(p.values.Get("to"))
	if err != nil {
		p.fail("to: %v", err)
	}
	if p.err != nil {
		return "", p.err
	}
	name := r.PathValue("group")
	return "reset " + name, groupError(s.node.ResetGroup(ctx, name, p.values.Get("topic"), to, partitions...))
}

// consumeGroup is a member of the group for the duration of the request. Its last line
// is an api.AnswerError, which is empty on success.
func (s *Server) consumeGroup(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topic", "n")
	limit := p.number("n", math.MaxInt64, math.MaxInt64)
	joining, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	consumer, err := s.node.NewConsumer(joining, stele.ConsumerConfig{Group: r.PathValue("group"), Topics: []string{p.values.Get("topic")}})
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(r.Context())
	defer stop()
	defer context.AfterFunc(s.life, stop)()

	w.Header().Set("Content-Type", "application/x-ndjson")
	out := &recordWriter{w: w, control: http.NewResponseController(w)}
	var last api.AnswerError
	if err = errors.Join(out.forward(ctx, consumer, limit), consumer.Close(ctx)); err != nil {
		if s.life.Err() != nil {
			err = errStopping
		}
		last = api.AnswerError{Error: err.Error(), Outcome: outcomeOf(err).String()}
	}
	out.line(last)
	_ = out.flush() // the client may be gone
	return nil
}

// forward sends up to limit records, and commits those that it has sent.
func (o *recordWriter) forward(ctx context.Context, consumer *stele.Consumer, limit int64) error {
	if err := o.flush(); err != nil {
		return err
	}
	for limit > 0 {
		records, err := consumer.Poll(ctx)
		if err != nil {
			return err
		}
		records = records[:min(int64(len(records)), limit)]
		limit -= int64(len(records))
		for _, r := range records {
			o.partition = r.Partition
			o.record(r.Offset, &r.Record)
		}
		if err := o.flush(); err != nil {
			return err
		}
		if err := consumer.CommitRecords(ctx, records...); err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
	return nil
}
