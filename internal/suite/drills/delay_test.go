//go:build integration

package drills

import (
	"context"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

const thirtyDays = 30 * 24 * time.Hour

var delayDrills = []drill{
	delayDrill(stele.ProblemSubject{Topic: "t", Queue: "q"}, func(s *service.Service) {
		s.Work("t", "q", 1, func(context.Context, stele.QueueMessage) error { return queue.Snooze(thirtyDays) })
	}),
	delayDrill(stele.ProblemSubject{Topic: "t", Group: "g"}, func(s *service.Service) {
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"t"}}
		s.Consume(cfg, func(context.Context, stele.ConsumerRecord) error { return queue.RetryAfter(thirtyDays, nil) })
	}),
}

func delayDrill(subject stele.ProblemSubject, register func(*service.Service)) drill {
	return drill{
		code:    "delay_shortened",
		subject: subject,
		detail:  "720h0m0s was shortened to 7 days",
		lingers: 10 * time.Minute,
		skip:    longtest.SkipSlow,
		cause: func(t *testing.T) (*stele.Node, func()) {
			f := feature.Start(t, 1)
			f.Create("t", stele.TopicConfig{})
			f.Write("t", 0, feature.Words("a")...)
			createWorkQueue(t, f.Node(0), "q")
			runWorkers(t, f.Node(0), register)
			return f.Node(0), func() {} // no further record is postponed
		},
	}
}
