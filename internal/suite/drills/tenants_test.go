//go:build integration

package drills

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/node/membudget"
	"github.com/stelelog/stele/internal/testkit/feature"
)

var withTenants = stele.QueueConfig{TenantHeader: "tenant"}

func tenantsQueue(f *feature.Fixture) *stele.Queue {
	f.Create("t", stele.TopicConfig{})
	q, err := f.Node(0).EnsureQueue(f.Ctx, "t", "q", withTenants)
	require.NoError(f, err)
	return q
}

// largeJob returns 900 KiB that cannot be compressed.
func largeJob() stele.Record {
	job := stele.Record{Value: make([]byte, 900<<10)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(job.Value) // it cannot fail
	return job
}

var tenantDrills = []drill{
	{
		code:    "queue_settings_awaited",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		detail:  "node-1 has not announced support",
		cause: func(t *testing.T) (*stele.Node, func()) {
			pinned := true
			f := feature.Start(t, 2, func(c *stele.Config) {
				if pinned && c.Name == "node-1" {
					c.MaxVersion = 12
				}
			})
			tenantsQueue(f)
			return f.Node(0), func() {
				pinned = false
				f.Stop(1)
				f.Restart(1)
			}
		},
	},
	{
		code:    "tenant_paused",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		detail:  "offset 0",
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1)
			q := tenantsQueue(f)
			require.NoError(t, q.PauseTenant(f.Ctx, ""))

			job := largeJob()
			for i := range 40 {
				if i == 30 { // the opposite: a pause that keeps little is no problem
					time.Sleep(time.Minute)
					problems, err := f.Node(0).Problems(f.Ctx)
					require.NoError(t, err)
					require.False(t, slices.ContainsFunc(problems, func(p stele.Problem) bool { return p.Code == "tenant_paused" }))
				}
				f.Write("t", 0, job)
			}
			return f.Node(0), func() { f.OK(q.CancelTenant(f.Ctx, "")) }
		},
	},
	{
		code:    "job_holds_log",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		detail:  "offset 1",
		longer:  10 * time.Minute,
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1)
			f.Allow(time.Hour)
			q := tenantsQueue(f)
			require.NoError(t, q.SetConfig(f.Ctx, stele.QueueConfig{OrderByKey: true, DeleteFinished: true}))
			next := func() []stele.QueueMessage {
				jobs, err := q.Receive(f.Ctx, 1)
				require.NoError(t, err)
				return jobs
			}

			f.Write("t", 0, stele.Record{Key: []byte("k")}, stele.Record{Key: []byte("k")})
			require.NoError(t, q.Snooze(f.Ctx, 24*time.Hour, next()...))
			job := largeJob()
			for range 45 {
				f.Write("t", 0, job)
				require.NoError(t, q.Ack(f.Ctx, next()...))
			}

			return f.Node(0), func() {
				f.OK(q.Cancel(f.Ctx, 0, 0))
				require.NoError(t, q.Ack(f.Ctx, next()...))
			}
		},
	},
	{
		code:    "backlog_too_large",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		detail:  "and 0 jobs wait behind it",
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1, func(c *stele.Config) { c.MemoryBytes = membudget.Min })
			q := tenantsQueue(f)

			// Long names of many tenants take the most memory for each job.
			for batch := range 9 {
				jobs := make([]stele.Record, 5000)
				for i := range jobs {
					jobs[i].Headers = []stele.Header{{Key: "tenant", Value: fmt.Appendf(nil, "%064d%064d", batch, i)}}
				}
				f.Write("t", 0, jobs...)
			}

			return f.Node(0), func() {
				for range 3 {
					jobs, err := q.Receive(f.Ctx, 4096)
					require.NoError(t, err)
					require.NoError(t, q.Ack(f.Ctx, jobs...))
				}
			}
		},
	},
	{
		code:    "queue_has_partitions",
		subject: stele.ProblemSubject{Topic: "t", Queue: "q"},
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1)
			q := tenantsQueue(f)
			f.OK(f.Node(0).Internals().Parts.Topics.AddPartitions(f.Ctx, "t", 2)) // as a client of release 0.14.0 does
			f.Write("t", 1, feature.Words("a")...)

			jobs, err := q.ReceiveWithin(f.Ctx, 1, time.Second)
			require.NoError(t, err)
			require.Empty(t, jobs)

			return f.Node(0), func() {
				require.NoError(t, q.SetConfig(f.Ctx, stele.QueueConfig{}))
				f.OK(q.Receive(f.Within(time.Second), 1))
			}
		},
	},
}
