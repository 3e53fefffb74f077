//go:build integration

package drills

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/service"
	"github.com/stelelog/stele/topic/topictest"
)

var reportJob = stele.ProblemSubject{Worker: "recurring report", Topic: "recurring.report", Queue: "report"}

var recurringDrills = []drill{{
	code: "recurring_job_failing", subject: reportJob, detail: "EOF", longer: 5 * time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := topictest.Start(t, 1)
		broken, fix := context.WithCancel(t.Context())
		repeatReport(t, c.Connect(), "@every 30s", service.RepeatConfig{LatestOnly: true}, func() error {
			if broken.Err() == nil {
				return io.EOF
			}
			return nil
		})
		return c.Node(0), fix
	},
}, {
	code: "recurring_job_hung", subject: reportJob, detail: "deadline exceeded",
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := topictest.Start(t, 1).Node(0)
		hanging, release := context.WithCancel(t.Context())
		repeatReport(t, node, "@every 10s", service.RepeatConfig{NoOverlap: true, Timeout: 5 * time.Second}, func() error {
			<-hanging.Done()
			return nil
		})
		return node, release
	},
}, {
	code: "declaration_replaced", subject: reportJob, detail: `the rule is "@monthly"`, longer: 10 * time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick = 250 * time.Millisecond }).Node(0)
		deploy := func(rule string) *service.Service {
			defer time.Sleep(10 * time.Second)
			return repeatReport(t, node, rule, service.RepeatConfig{}, func() error { return nil })
		}
		deploy("@every 1d") // it is stored in another spelling
		require.NoError(t, deploy("@monthly").Stop(t.Context()))
		return node, func() { deploy("@every 1d") }
	},
}, {
	code: "recurring_rule_odd", subject: stele.ProblemSubject{Topic: "_stele.schedule.recurring"}, detail: `item "report" has the rule "*/120 * * * *"`,
	cause: func(t *testing.T) (*stele.Node, func()) {
		node := topictest.Start(t, 1).Node(0)
		deploy := func(rule string) *service.Service {
			return repeatReport(t, node, rule, service.RepeatConfig{}, func() error { return nil })
		}
		first := deploy("*/120 * * * *")
		return node, func() {
			require.NoError(t, first.Stop(t.Context()))
			deploy("@every 2h")
		}
	},
}}

func repeatReport(t *testing.T, node *stele.Node, rule string, cfg service.RepeatConfig, run func() error) *service.Service {
	return runWorkers(t, node, func(s *service.Service) {
		s.RepeatWith("report", rule, cfg, func(context.Context, time.Time) error { return run() })
	})
}
