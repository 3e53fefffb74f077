package raftlog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCommitPace(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		latency, pause, want time.Duration
	}{
		"entries follow at once":       {2 * ms, 0, 2 * ms},
		"entries follow in the window": {2 * ms, ms, 2 * ms},
		"occasional entries":           {2 * ms, 3 * ms, 0},
		"slow commits":                 {time.Second, 0, maxCommitDelay},
		"instant commits":              {0, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var p commitPace
			now := time.Unix(1000, 0)
			p.append(now)
			now = now.Add(c.latency)
			_, wait := p.commit(now)
			require.False(t, wait, "the first commit is sent at once")

			now = now.Add(c.pause)
			p.append(now)
			now = now.Add(c.latency)
			until, wait := p.commit(now)
			require.Equal(t, c.want > 0, wait)
			if wait {
				require.Equal(t, c.want, until.Sub(now))
				_, wait = p.commit(until)
				require.False(t, wait, "later probes do not wait")
			}
		})
	}
}
