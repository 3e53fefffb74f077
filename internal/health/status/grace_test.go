package status

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func TestLongestGrace(t *testing.T) {
	type member struct {
		delay  time.Duration
		report Report
		dead   bool
	}
	const ms, never = time.Millisecond, time.Hour
	day := Report{DeleteGrace: 24 * time.Hour}
	older := Report{Readiness: ready, Replicas: 7} // release 0.12.0 sends its whole report

	for name, c := range map[string]struct {
		members    []member
		want, took time.Duration
		fails      bool
	}{
		"all are older":     {members: []member{{report: older}, {report: older}}},
		"one is upgraded":   {members: []member{{report: older}, {report: older}, {delay: 50 * ms, report: day}}, want: day.DeleteGrace, took: 50 * ms},
		"all are far":       {members: []member{{delay: 2000 * ms}, {delay: 2000 * ms}, {delay: 3000 * ms, report: day}}, want: day.DeleteGrace, took: 3000 * ms},
		"one has just died": {members: []member{{}, {}, {delay: never}}, took: stragglerWait},
		"one is marked":     {members: []member{{}, {}, {delay: never, dead: true}}},
		"most are silent":   {members: []member{{report: day}, {delay: never}, {delay: never}}, want: day.DeleteGrace, took: reportTimeout},
		"all are silent":    {members: []member{{delay: never}}, took: 10 * time.Second, fails: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			members := make([]metastore.Member, len(c.members))
			for i, m := range c.members {
				members[i].Node = storage.NodeID(i + 1)
				members[i].Liveness.Dead = m.dead
			}
			source := Source{Call: func(ctx context.Context, to storage.NodeID, _ string, _ []byte) ([]byte, error) {
				select {
				case <-time.After(c.members[to-1].delay):
					return c.members[to-1].report.Encode()
				case <-ctx.Done():
					return nil, raftlog.Unknown(ctx.Err())
				}
			}}

			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			began := time.Now()
			got, err := source.LongestGrace(ctx, members)
			if c.fails {
				require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err), name)
			} else {
				require.NoError(t, err, name)
			}
			require.Equal(t, []time.Duration{c.want, c.took}, []time.Duration{got, time.Since(began)}, name)
		})
	}
}
