//go:build integration

package clustertest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestAnOlderBuildKeepsALimitThatAnOperatorApplied(t *testing.T) {
	longtest.SkipSlow(t)
	const week = 7 * 24 * time.Hour

	for _, tc := range []struct {
		oldAge      time.Duration
		deployFirst bool
	}{{0, true}, {0, false}, {4 * week, true}, {4 * week, false}} {
		feature.Run(t, 1, func(f *feature.Fixture) {
			type limits struct {
				age            time.Duration
				deleteFinished bool
			}
			var q *stele.Queue

			// deploy restarts the node with a declaration, and returns what is then in force.
			deploy := func(declared limits) limits {
				f.Stop(0)
				f.Restart(0)
				topic, err := f.Node(0).EnsureTopic(f.Ctx, "emails", stele.TopicConfig{Retention: stele.Retention{Age: declared.age}})
				require.NoError(f, err)
				q, err = f.Node(0).EnsureQueue(f.Ctx, "emails", "sender", stele.QueueConfig{DeleteFinished: declared.deleteFinished})
				require.NoError(f, err)
				status, err := q.Status(f.Ctx)
				require.NoError(f, err)
				return limits{topic.Config.Retention.Age, status.Config.DeleteFinished}
			}

			older := limits{tc.oldAge, false}
			newer := limits{week, true}
			deploy(older)
			if tc.deployFirst {
				require.Equal(f, older, deploy(newer), "a canary deletes nothing")
			}

			f.OK(f.Node(0).SetRetention(f.Ctx, "emails", stele.Retention{Age: week}))
			require.NoError(f, q.SetConfig(f.Ctx, stele.QueueConfig{DeleteFinished: true}))
			for _, build := range []limits{newer, older, older, newer, older} {
				require.Equal(f, newer, deploy(build), tc)
			}
		})
	}
}
