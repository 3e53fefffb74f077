package server

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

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
	return g, err
}

func (s *Server) deleteGroup(ctx context.Context, r *http.Request, _ *params) (string, error) {
	name := r.PathValue("group")
	return "deleted " + name, s.node.DeleteGroup(ctx, name)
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
	return "reset " + name, s.node.ResetGroup(ctx, name, p.values.Get("topic"), to, partitions...)
}

// memberConfig returns the configuration of a request that joins a group.
func memberConfig(r *http.Request, p *params) stele.ConsumerConfig {
	timeout, err := units.ParseDuration(cmp.Or(p.values.Get("session-timeout"), "0"))
	if err != nil {
		p.fail("session-timeout=%q: want a duration such as 10s", p.values.Get("session-timeout"))
	}
	return stele.ConsumerConfig{Group: r.PathValue("group"), Topics: []string{p.values.Get("topic")}, SessionTimeout: timeout}
}

// consumeGroup is a member of the group for the duration of the request.
func (s *Server) consumeGroup(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topic", "n", "session-timeout")
	limit, config := p.number("n", math.MaxInt64, math.MaxInt64), memberConfig(r, p)
	joining, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	consumer, err := s.node.NewConsumer(joining, config)
	if err != nil {
		return err
	}
	s.stream(w, r, func(ctx context.Context, out *recordWriter) error {
		return errors.Join(out.forward(ctx, consumer, limit), consumer.Close(ctx))
	})
	return nil
}

// transformGroup copies records to other topics exactly once, for the duration of the request.
func (s *Server) transformGroup(w http.ResponseWriter, r *http.Request) error {
	p := newParams(r, "topic", "to", "session-timeout")
	config, targets := memberConfig(r, p), strings.Split(p.values.Get("to"), ",")
	if slices.Contains(targets, "") || slices.Contains(targets, config.Topics[0]) {
		p.fail("to=%q: want topics other than the input, separated by commas", p.values.Get("to"))
	}
	joining, cancel := p.within(r)
	defer cancel()
	if p.err != nil {
		return p.err
	}
	for _, name := range slices.Concat(config.Topics, targets) {
		if _, err := s.node.DescribeTopic(joining, name); err != nil {
			return err
		}
	}
	s.stream(w, r, func(ctx context.Context, out *recordWriter) error {
		if err := out.flush(); err != nil {
			return err
		}
		return s.node.Transform(ctx, config, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			for _, name := range targets {
				if err := tx.Produce(ctx, name, r.Record); err != nil {
					return err
				}
			}
			return nil
		})
	})
	return nil
}

// stream runs f until the request ends or the server stops. The last line of the
// response is an api.AnswerError, which is empty on success.
func (s *Server) stream(w http.ResponseWriter, r *http.Request, f func(context.Context, *recordWriter) error) {
	ctx, stop := s.untilStop(r)
	defer stop()

	w.Header().Set("Content-Type", "application/x-ndjson")
	out := &recordWriter{w: w, control: http.NewResponseController(w)}
	var last api.AnswerError
	if err := f(ctx, out); err != nil {
		if s.life.Err() != nil {
			err = errStopping
		}
		last = api.AnswerError{Error: err.Error(), Outcome: outcomeOf(err).String()}
	}
	out.line(last)
	_ = out.flush() // the client may be gone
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
