//go:build integration

package drills

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func eraseHourly(cfg *stele.Config) { cfg.EraseWithin = time.Hour }

var erasureDrills = []drill{{
	code: "erasure_late", subject: topicT, detail: `queue "q" holds it from offset 0`, longer: 33 * time.Minute, lingers: time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1, eraseHourly)
		f.Create("t", stele.TopicConfig{Retention: stele.Retention{Age: time.Second}})
		require.NoError(t, createWorkQueue(t, f.Node(0), "q").Pause(f.Ctx))
		f.Write("t", 0, feature.Words("a")...)
		return f.Node(0), func() {
			require.Equal(t, stele.Offset(0), f.Replica("t").Start, "erasure overrides no hold")
			require.NoError(t, f.Node(0).DeleteQueue(t.Context(), "t", "q"))
		}
	},
}, {
	code: "erasure_late", subject: stele.ProblemSubject{Topic: "_stele.state.m"}, detail: "still has commands", longer: 33 * time.Minute, lingers: 7 * time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, m := feature.Start(t, 1, eraseHourly), new(machine)
		m.failsSnapshots.Store(true)
		f.OK(m.open(f, 0).Propose(f.Ctx, []byte("a")))
		return f.Node(0), func() { m.failsSnapshots.Store(false) }
	},
}, {
	code: "erasure_late", subject: stele.ProblemSubject{Node: "node-1"}, detail: "node-0 has 1h",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 2, func(cfg *stele.Config) {
			if cfg.Name == "node-0" {
				eraseHourly(cfg)
			}
		})
		return c.Node(0), func() {
			c.Close(1)
			c.StartWith(1, eraseHourly)
			c.WaitReady()
		}
	},
}}
