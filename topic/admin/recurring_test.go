package admin_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/service"
)

func TestRunARecurringJobNow(t *testing.T) {
	withHost(t, func(h *host) {
		list := func() []api.RecurringJob { return get[[]api.RecurringJob](h, "GET /recurring") }
		require.Empty(h, list())
		results := make(chan error)
		s, err := service.Start(h.Ctx, h.Node(0), service.Config{}, func(_ context.Context, s *service.Service) error {
			s.RepeatWith("report", "0 2 * * *", service.RepeatConfig{LatestOnly: true}, func(context.Context, time.Time) error { return <-results })
			s.Repeat("plain", "@yearly", func(context.Context, time.Time) error { return nil })
			return nil
		})
		require.NoError(h, err)
		defer s.Stop(h.Ctx)
		defer close(results)
		h.Until("both jobs", func() bool { return len(list()) == 2 })
		await := func(state string) api.RecurringJob {
			h.Until(state, func() bool { return list()[1].State == state })
			return list()[1]
		}
		night := time.Date(virtual.Year, 1, 1, 2, 0, 0, 0, time.UTC)
		require.Equal(h, api.RecurringJob{Name: "report", Rule: "0 2 * * *", Next: night, State: "idle"}, list()[1])

		run := get[api.RequestedRun](h, "POST /recurring/report/run")
		await("running")
		status, body := h.do("POST /recurring/report/run", bearer)
		require.Equal(h, http.StatusConflict, status)
		require.Contains(h, body, "the job is running")
		results <- errors.New("no printer")
		require.Equal(h, "no printer", await("retrying").LastRun.Error)
		await("running")
		time.Sleep(3 * time.Second)
		results <- nil
		job := await("idle")
		require.Equal(h, night, job.Next)
		require.Equal(h, run.Due, job.LastRun.Due)
		require.Empty(h, job.LastRun.Error)
		require.Regexp(h, `^3(\.\d+)?s$`, job.LastRun.Took)

		status, _ = h.do("POST /recurring/missing/run", bearer)
		require.Equal(h, http.StatusNotFound, status)
		require.NoError(h, h.Node(0).DeleteTopic(h.Ctx, "_stele.kv.recurring-runs"))
		require.Nil(h, list()[1].LastRun)
	})
}

func TestRecurringJobsOfTeams(t *testing.T) {
	withHost(t, func(h *host) {
		s, err := service.Start(h.Ctx, h.Node(0), service.Config{}, func(_ context.Context, s *service.Service) error {
			for _, name := range []string{"billing:report", "mail:report", "report"} {
				s.RepeatWith(name, "@yearly", service.RepeatConfig{}, func(context.Context, time.Time) error { return nil })
			}
			return nil
		})
		require.NoError(h, err)
		defer s.Stop(h.Ctx)
		list := func() []api.RecurringJob { return get[[]api.RecurringJob](h, "GET /recurring") }
		h.Until("all jobs", func() bool { return len(list()) == 3 })
		get[api.RequestedRun](h, "POST /recurring/mail:report/run")
		h.Until("its run", func() bool { return list()[1].LastRun != nil })
		require.Nil(h, list()[0].LastRun)
		require.Nil(h, list()[2].LastRun)
		require.Equal(h, list()[1:2], get[[]api.RecurringJob](h, "GET /recurring?team=mail"))
		require.Equal(h, "mail:report", list()[1].Name)
	})
}
