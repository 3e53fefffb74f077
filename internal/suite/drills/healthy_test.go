//go:build integration

package drills

import (
	"context"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/service"
)

// A shop is an application with a queue, a group, keys and a recurring job.
type shop struct {
	mu   sync.Mutex
	open bool           // orders arrive
	done map[string]int // by kind of work
}

func (a *shop) count(kind string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.done[kind]++
	return nil
}

// setOpen returns the work that was done since its last call.
func (a *shop) setOpen(open bool) map[string]int {
	a.mu.Lock()
	defer a.mu.Unlock()
	done := maps.Clone(a.done)
	a.open, a.done = open, map[string]int{}
	return done
}

func (a *shop) isOpen() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.open
}

func (a *shop) setup(ctx context.Context, s *service.Service) error {
	keys, err := kv.Open(ctx, s.Node, "keys", kv.Config{})
	if err != nil {
		return err
	}
	producer, err := s.Producer()
	if err != nil {
		return err
	}
	s.Go("orders", func(ctx context.Context) error {
		for testcluster.SleepIn(ctx, 5*time.Second) {
			if !a.isOpen() {
				continue
			}
			if _, err := producer.Produce(ctx, "t", feature.Words("a b c")...); err != nil {
				return err
			}
		}
		return nil
	})
	s.Work("t", "q", 2, func(ctx context.Context, m stele.QueueMessage) error {
		if _, err := keys.Put(ctx, string(m.Value), m.Value); err != nil {
			return err
		}
		return a.count("jobs")
	})
	s.Consume(stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}, func(context.Context, stele.ConsumerRecord) error { return a.count("records") })
	s.Repeat("report", "@every 20s", func(context.Context, time.Time) error { return a.count("reports") })
	return nil
}

func TestAHealthyServiceHasNoLastingProblem(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(24 * time.Hour)
		f.Create("t", stele.TopicConfig{Partitions: 2, Retention: stele.Retention{Age: time.Minute}})
		f.OK(f.Node(0).CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{}))
		app, running := new(shop), map[*stele.Node]*service.Service{}
		app.setOpen(true)
		start := func(node *stele.Node) {
			s, err := service.Start(f.Ctx, node, service.Config{Wait: true}, app.setup)
			require.NoError(f, err)
			running[node] = s
		}
		stop := func(node *stele.Node) {
			require.NoError(f, running[node].Stop(context.Background()))
			delete(running, node)
		}
		defer func() {
			for node := range running {
				stop(node)
			}
		}()
		// quiet requires that there is no problem from 30 s after an event, at any check for d.
		quiet := func(event string, d time.Duration) {
			for end := time.Now().Add(d); time.Now().Before(end); {
				virtual.Sleep(30 * time.Second)
				all, err := f.Node(0).Problems(f.Ctx)
				require.NoError(f, err)
				require.Empty(f, all, event)
			}
		}
		working := func(event string, d time.Duration) {
			app.setOpen(true)
			quiet(event, d)
			require.Len(f, app.setOpen(true), 3, "all kinds of work go on after %s", event)
		}
		client := f.Connect()
		start(client)
		for i := range f.Len() {
			start(f.Node(i))
		}

		for i := range f.Len() {
			stop(f.Node(i))
			require.NoError(f, f.Node(i).WaitToStop(f.Ctx))
			f.Stop(i)
			virtual.Sleep(5 * time.Second)
			f.Restart(i)
			start(f.Node(i))
			require.NoError(f, f.Node(i).WaitInSync(f.Ctx))
		}
		working("a rolling restart", longtest.Sizes(30*time.Second, 90*time.Second, 10*time.Minute))
		if !longtest.Slow() {
			return
		}

		start(f.Connect())
		stop(client)
		require.NoError(f, client.Close(f.Ctx))
		f.Create("old", stele.TopicConfig{})
		require.NoError(f, f.Node(0).DeleteTopic(f.Ctx, "old", stele.WithGrace(48*time.Hour)))
		working("a deploy that replaces a client and deletes a topic", 90*time.Second)

		start(f.Node(f.Add()))
		working("a new node", 90*time.Second)
		if !longtest.Enabled() {
			return
		}

		q, err := f.Node(0).OpenQueue(f.Ctx, "t", "q")
		require.NoError(f, err)
		require.NoError(f, q.Pause(f.Ctx))
		quiet("a paused queue", 30*time.Minute)
		require.NoError(f, q.Resume(f.Ctx))
		working("a resumed queue", 30*time.Second)

		app.setOpen(false)
		quiet("an idle night", 8*time.Hour)
		working("the morning", 30*time.Second)
	})
}
