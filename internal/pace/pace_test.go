package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestOnlyDistanceLetsRequestsOverlap(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		took     []time.Duration
		inFlight int
		age      time.Duration
		want     bool
	}{
		"a quarter of the way":     {[]time.Duration{8 * ms}, 3, 2 * ms, true},
		"too soon":                 {[]time.Duration{8 * ms}, 1, ms, false},
		"at the limit":             {[]time.Duration{8 * ms}, 4, time.Hour, false},
		"before a response":        {nil, 1, time.Hour, false},
		"a near node that is busy": {[]time.Duration{0, 8 * ms, 8 * ms}, 1, time.Hour, false},
		"a near node":              {[]time.Duration{ms}, 1, time.Hour, false},
		"under load":               {[]time.Duration{8 * ms, 17 * ms}, 1, time.Hour, false},
		"after the load":           {[]time.Duration{8 * ms, 17 * ms, 9 * ms}, 1, 2 * ms, true},
	} {
		var p Pace
		for _, took := range c.took {
			p.Observe(took)
		}
		assert.Equal(t, c.want, p.Allows(c.inFlight, 4, c.age), name)
	}
}
