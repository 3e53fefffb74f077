package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// flowOf returns the settings of flow control in c, which need not be valid.
func flowOf(c Config) queuestate.Flow {
	return queuestate.Flow{
		TenantHeader:      c.TenantHeader,
		PriorityHeader:    c.PriorityHeader,
		OrderByKey:        c.OrderByKey,
		Concurrency:       uint32(c.Concurrency),
		TenantConcurrency: uint32(c.TenantConcurrency),
		Rate:              c.Rate,
		TenantRate:        c.TenantRate,
	}
}

// withFlow returns c with other settings of flow control.
func withFlow(c Config, f queuestate.Flow) Config {
	c.TenantHeader = f.TenantHeader
	c.PriorityHeader = f.PriorityHeader
	c.OrderByKey = f.OrderByKey
	c.Concurrency = int(f.Concurrency)
	c.TenantConcurrency = int(f.TenantConcurrency)
	c.Rate = f.Rate
	c.TenantRate = f.TenantRate
	return c
}

// BeforeFlow returns c without the settings that need since.FlowControl.
func BeforeFlow(c Config) Config {
	c.DeadLetterCanceled = false
	return withFlow(c, queuestate.Flow{})
}

// checkFlow validates the settings that need since.FlowControl.
func checkFlow(c Config) error {
	const rates = "0, or 0.000001 to 1000000"

	switch {
	case len(c.TenantHeader) > queuestate.MaxHeader:
		return invalid.Field("the length of QueueConfig.TenantHeader", len(c.TenantHeader), "0 to 255")
	case len(c.PriorityHeader) > queuestate.MaxHeader:
		return invalid.Field("the length of QueueConfig.PriorityHeader", len(c.PriorityHeader), "0 to 255")
	case c.Concurrency < 0 || c.Concurrency > queuestate.MaxUnsettled:
		return invalid.Field("QueueConfig.Concurrency", c.Concurrency, "0 to 4096")
	case c.TenantConcurrency < 0 || c.TenantConcurrency > queuestate.MaxUnsettled:
		return invalid.Field("QueueConfig.TenantConcurrency", c.TenantConcurrency, "0 to 4096")
	case !queuestate.ValidRate(c.Rate):
		return invalid.Field("QueueConfig.Rate", c.Rate, rates)
	case !queuestate.ValidRate(c.TenantRate):
		return invalid.Field("QueueConfig.TenantRate", c.TenantRate, rates)
	case c.TenantHeader == "" && (c.TenantConcurrency != 0 || c.TenantRate != 0):
		return invalid.Field("QueueConfig.TenantHeader", `""`, "the name of a header if tenants have limits")
	case c.DeadLetterCanceled && c.DeadLetter == "":
		return invalid.Field("QueueConfig.DeadLetterCanceled", true, "false unless DeadLetter is set")
	}
	return nil
}

func errPartitions(n int) error {
	return invalid.Field("TopicConfig.Partitions", n,
		"1 for a queue with tenants, priorities, order or limits, because one leader must see all of its jobs")
}

// admitFlow checks that a topic and its cluster can have some settings.
func (s *Service) admitFlow(ctx context.Context, home ext.Partition, settings queuestate.Settings) error {
	if settings.Flow != (queuestate.Flow{}) {
		n, err := s.partitions(ctx, home)
		if err != nil {
			return err
		}
		if n > 1 {
			return errPartitions(n)
		}
	}

	if settings.Format() >= queuestate.V6 {
		return s.require(ctx, since.FlowControl)
	}
	return nil
}

// require returns a *metastore.ClusterVersionError if the cluster is below a version.
func (s *Service) require(ctx context.Context, version uint64) error {
	if s.env.Meta.ClusterVersion() >= version {
		return nil
	}
	if err := s.env.Meta.Barrier(ctx); err != nil { // it may just have been raised
		return unchanged(err)
	}
	return s.env.Meta.Require(version)
}

// CheckGrowth returns an error if a topic or a child of it has a queue that keeps it from having a number of partitions.
// It leaves a topic that it cannot find to the caller.
func (s *Service) CheckGrowth(ctx context.Context, topicName string, total uint32) error {
	if total <= 1 || s.check(ctx) != nil {
		return nil
	}

	t, err := s.topics.DescribeTopic(ctx, topicName)
	if errors.Is(err, metastore.ErrTopicNotFound) && s.env.Meta.Barrier(ctx) == nil { // it may be new
		t, err = s.topics.DescribeTopic(ctx, topicName)
	}
	if err != nil || t.State != metastore.TopicActive || len(t.Partitions) > 1 || s.env.Meta.ClusterVersion() < since.FlowControl {
		return nil
	}

	growing := []storage.Incarnation{t.Incarnation}
	_, attachments := s.env.Meta.Attachments(t.Incarnation)
	for _, a := range attachments {
		if child, _ := s.env.Meta.TopicByIncarnation(a.Child); a.Parent == t.Incarnation && child.State == metastore.TopicActive {
			growing = append(growing, a.Child)
		}
	}

	for _, i := range growing {
		response, err := s.callIn(ctx, queuestate.V6, ext.Partition{Incarnation: i}, queuestate.Op{Kind: kindHasFlow})
		switch {
		case errors.Is(err, topic.ErrLost): // its queues are lost too
		case err != nil:
			return fmt.Errorf("queue: check the queues of %.80q: %w", topicName, unchanged(err))
		case newDecoder(response).Bool():
			return errPartitions(int(total))
		}
	}
	return nil
}

// hasFlow reports whether any queue has flow control.
func hasFlow(st *queuestate.State) bool {
	return slices.ContainsFunc(st.Queues, func(q *queuestate.Queue) bool { return q.Flow != queuestate.Flow{} })
}
