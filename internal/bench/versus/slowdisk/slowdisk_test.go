package slowdisk

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTransfersShareTheRate(t *testing.T) {
	p, now := pacer{bytesPerSecond: 1e6}, time.Now()
	require.Equal(t, now.Add(time.Second-burst), p.schedule(now, 1e6))
	require.Equal(t, now.Add(1500*time.Millisecond-burst), p.schedule(now, 5e5))
}

// TestNoIntervalExceedsTheRate checks that idle time earns no more than one burst.
func TestNoIntervalExceedsTheRate(t *testing.T) {
	const rate = 200e6
	type transfer struct {
		arrival, end time.Time
		bytes        int
	}
	p, now, random := pacer{bytesPerSecond: rate}, time.Now(), rand.New(rand.NewPCG(1, 2))
	var all []transfer
	for range 300 {
		if random.IntN(50) == 0 {
			now = now.Add(time.Duration(random.IntN(2000)) * time.Millisecond)
		}
		bytes := 1 + random.IntN(1<<20)
		all = append(all, transfer{now, p.schedule(now, bytes), bytes})
	}
	for i, first := range all {
		bytes := 0
		for _, last := range all[i:] {
			bytes += last.bytes
			allowed := (last.end.Sub(first.arrival) + burst + time.Microsecond).Seconds() * rate
			if float64(bytes) > allowed {
				t.Fatalf("%d bytes after transfer %d, want at most %.0f", bytes, i, allowed)
			}
		}
	}
}
