//go:build integration

package mailer

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// run works on one node without faults, until some calls of Send and Operate are done.
func run(t *testing.T, cfg Config, rounds int) (events []Event, books *Books) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create(Jobs, JobsConfig)
		f.Create(Letters, stele.TopicConfig{})

		ctx, stop := context.WithCancel(f.Context())
		var workers sync.WaitGroup
		defer workers.Wait()
		defer stop()

		var history History
		m, err := Open(ctx, f.Node(0), cfg, history.Record)
		require.NoError(f, err)
		for range 3 {
			workers.Go(func() {
				for ctx.Err() == nil {
					if err := m.Work(ctx); ctx.Err() == nil {
						assert.NoError(f, err)
					}
				}
			})
		}

		for round := range rounds {
			require.NoError(f, m.Send(ctx))
			if round%4 == 0 {
				require.NoError(f, m.Operate(ctx))
			}
			time.Sleep(cfg.scale(time.Second))
		}

		for deadline := time.Now().Add(3 * time.Minute); books == nil; testcluster.SleepIn(ctx, time.Second) {
			books, err = m.Read(ctx)
			require.True(f, time.Now().Before(deadline), "%v", err)
		}
		events = history.Events()
	})
	return events, books
}

func TestTheAuditNoticesAMissingSetting(t *testing.T) {
	longtest.Skip(t)
	for flaw, rule := range map[Flaw]string{
		"order":              "has overtaken another",
		"concurrency":        "Concurrency is exceeded",
		"tenant-concurrency": "a tenant's concurrency",
		"rate":               "Rate is exceeded",
		"tenant-rate":        "a tenant's rate",
	} {
		t.Run(string(flaw), func(t *testing.T) {
			cfg := Config{Speed: 1, Flaw: flaw}

			// A run is random, and may lack the right surge.
			var err error
			for try := 0; try < 10 && err == nil; try++ {
				events, books := run(t, cfg, 200)
				err = Audit(cfg, events, books).Err()
			}
			require.ErrorContains(t, err, rule)
		})
	}
}

func TestTheAuditNoticesAFalsifiedHistory(t *testing.T) {
	longtest.Skip(t)
	cfg := Config{Speed: 1, Visibility: 3 * time.Second}
	events, books := run(t, cfg, 400)
	report := Audit(cfg, events, books)
	t.Log(report)
	require.NoError(t, report.Err())

	without := func(kinds ...Kind) []Event {
		return slices.DeleteFunc(slices.Clone(events), func(e Event) bool { return slices.Contains(kinds, e.Kind) })
	}
	require.ErrorContains(t, Audit(cfg, without(Acking), books).Err(), "a job is lost")
	require.ErrorContains(t, Audit(cfg, without(Canceling, CancelingTenant), books).Err(), "a job is lost")
	require.ErrorContains(t, Audit(cfg, without(Resuming), books).Err(), "a paused tenant's job has started")

	changed := *books
	changed.End--
	require.ErrorContains(t, Audit(cfg, events, &changed).Err(), "beyond the end")

	changed = *books
	changed.Letters = slices.Concat(books.Letters, books.Letters[:1])
	require.ErrorContains(t, Audit(cfg, events, &changed).Err(), "two letters")

	changed.Letters = slices.DeleteFunc(slices.Clone(books.Letters), func(l Letter) bool { return l.Fate == canceled })
	require.ErrorContains(t, Audit(cfg, events, &changed).Err(), "a cancel has no effect")
}
