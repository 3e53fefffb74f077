package ingress_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
)

// mark makes the current node's member record disposable, with the given departure.
func (f *fixture) mark(departure metastore.Departure) {
	meta := f.Current().Internals().Meta
	f.Until("the record is changed", func() bool {
		self, _ := meta.Member(f.Current().Status().Node)
		self.Liveness.Disposable = true
		self.Liveness.Departure = departure
		return meta.ChangeMember(f.Ctx, meta.Members(), self) == nil
	})
}

func TestDisposableAcceptWaitsBehindTheOldBacklog(t *testing.T) {
	var disposable bool
	var registry *prometheus.Registry
	backlog := func() float64 { return testcluster.Gathered(t, registry, "stele_ingress_backlog_bytes") }

	run(t, 3, func(f *fixture) {
		f.Partition(0)
		f.accept("a", "1 2")
		f.accept("b", "old")
		time.Sleep(3 * time.Second)
		f.NoError(f.Node(1).DeleteTopic(f.Ctx, "b", stele.WithGrace(time.Hour)))

		disposable = true
		f.Restart(0)
		f.Heal()
		f.accept("a", "3")
		f.Equal("1 2 3", f.Text("a"))
		f.Positive(backlog(), "an acknowledged record is only on this disk")
		f.OK(f.Node(1).UndeleteTopic(f.Ctx, "b"))
		f.NoError(f.Current().FlushIngress(f.Ctx))

		f.Partition(0)
		_, err := f.Current().Accept(context.Background(), "a", feature.Words("4")...)
		f.ErrorIs(err, stele.ErrOutcomeUnknown)
		f.ErrorIs(err, context.DeadlineExceeded)
		f.Zero(backlog(), "the undelivered record was not acknowledged")

		f.Heal()
		f.accept("a", "5")
		f.Kill(0)
		f.Use(f.Node(1))
		f.Equal("1 2 3 4 5", f.Text("a"))
	}, func(cfg *stele.Config) {
		registry = prometheus.NewRegistry()
		cfg.Metrics = registry
		cfg.Disposable = disposable
	})
}

func TestAcceptWaitsWhileTheMemberRecordIsDisposable(t *testing.T) {
	disposable := true
	run(t, 3, func(f *fixture) {
		f.mark(metastore.Stays)
		f.Create("later", stele.TopicConfig{})
		f.Stop(0)
		f.Partition(0)
		disposable = false
		f.Restart(0)

		_, err := f.Current().Accept(f.Within(10*time.Second), "a", feature.Words("1")...)
		f.ErrorIs(err, stele.ErrOutcomeUnknown)
	}, func(cfg *stele.Config) { cfg.Disposable = disposable })
}

func TestDisposableAcceptWorksUntilTheProducersStop(t *testing.T) {
	var blocked sync.Map
	run(t, 3, func(f *fixture) {
		f.Use(f.Node(f.Add()))

		// This record keeps the node from being removed.
		f.Partition(3)
		f.ErrorIs(feature.ErrOf(f.Current().Accept(f.Within(time.Second), "b", feature.Words("x")...)), stele.ErrOutcomeUnknown)
		f.NoError(f.Node(0).DeleteTopic(f.Ctx, "b", stele.WithGrace(time.Hour)))
		f.Heal()

		blocked.Store(membership.MethodBacklog, true) // the request that stops the producers
		f.mark(metastore.Drains)
		f.accept("a", "1")

		blocked.Clear()
		f.Until("Accept is refused", func() bool {
			time.Sleep(time.Second)
			return errors.Is(feature.ErrOf(f.Current().Accept(f.Ctx, "a", feature.Words("2")...)), stele.ErrDraining)
		})

		f.mark(metastore.Stays)
		f.accept("a", "3")
	}, func(cfg *stele.Config) {
		cfg.Disposable = true
		cfg.NoRebalance = true
		cfg.Transport = testcluster.Firewall{Transport: cfg.Transport, Blocked: &blocked}
	})
}
