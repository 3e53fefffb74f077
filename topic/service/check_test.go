package service

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/topictest"
)

func ignoreJob(context.Context, stele.QueueMessage) error      { return nil }
func ignoreRecord(context.Context, stele.ConsumerRecord) error { return nil }

func startAndStop(ctx context.Context, node *stele.Node, register func(*Service)) error {
	s, err := Start(ctx, node, Config{Wait: true}, func(_ context.Context, s *Service) error {
		register(s)
		return nil
	})
	if err != nil {
		return err
	}
	return s.Stop(ctx)
}

func working(topic, name string, workers int) func(*Service) {
	return func(s *Service) { s.Work(topic, name, workers, ignoreJob) }
}

func consuming(group, topic string) func(*Service) {
	return func(s *Service) { s.Consume(stele.ConsumerConfig{Group: group, Topics: []string{topic}}, ignoreRecord) }
}

func TestInvalidWorkersFailTheStart(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		for field, register := range map[string]func(*Service){
			"WorkConfig.Workers":    working("t", "q", -1),
			"topic":                 working("", "q", 1),
			"name":                  working("t", "a b", 1),
			"ConsumerConfig.Group":  consuming("", "t"),
			"ConsumerConfig.Topics": consuming("g", "a b"),
			"handle":                func(s *Service) { s.Work("t", "q", 1, nil) },
			"worker":                func(s *Service) { s.Go("w", nil) },
		} {
			var invalid *stele.InvalidError
			require.ErrorAs(f, startAndStop(f.Ctx, f.Current(), register), &invalid, field)
			require.Equal(f, field, invalid.Field)
		}
	})
}

func TestDeniedWorkersFailTheStart(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		rules, err := auth.ParseRules("* t,u describe\n* queue:t/q,topic:u,group:g read\n* queue:t/other view")
		require.NoError(t, err)
		c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Authorize = rules.Authorize })
		f := feature.On(t, c.Node(0))
		f.Create("t", stele.TopicConfig{})
		f.Create("u", stele.TopicConfig{})
		f.OK(c.Node(0).CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{}))
		f.OK(c.Node(0).CreateQueue(f.Ctx, "t", "other", stele.QueueConfig{}))
		client := c.Connect()
		for name, register := range map[string]func(*Service){
			"queue":     working("t", "other", 1),
			"group":     consuming("other", "u"),
			"topic":     consuming("g", "t"),
			"recurring": func(s *Service) { s.Repeat("r", "@daily", func(context.Context, time.Time) error { return nil }) },
		} {
			require.ErrorAs(t, startAndStop(f.Ctx, client, register), new(*stele.DeniedError), name)
		}
		require.NoError(t, startAndStop(f.Ctx, client, working("t", "q", 1)))
		require.NoError(t, startAndStop(f.Ctx, client, consuming("g", "u")))
		require.NoError(t, startAndStop(f.Ctx, client, working("t", "missing", 1)))
		c.Kill(0)
		require.NoError(t, startAndStop(f.Ctx, client, working("t", "q", 1)), "without a quorum")
	})
}
