//go:build integration

package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/topic/record"
)

func TestThePaceFollowsTheLink(t *testing.T) {
	const before = 100_000
	cases := []struct {
		name    string
		size    int
		took    time.Duration
		backlog bool
		want    int
	}{
		{"a fast request of a backlog", before, time.Second, true, 2 * before},
		{"an instant one", before, 0, true, maxGrowth * before},
		{"a slow one", before, 8 * time.Second, true, before / 4},
		{"a small and fast one without a backlog", 10, time.Millisecond, false, before},
		{"a small but slow one", 10, time.Minute, false, minPace},
		{"a large one", maxPace, time.Second, true, maxPace / 2},
	}

	for _, c := range cases {
		p := newPace(2)
		p.bytes = before
		p.observe(c.size, c.took, c.backlog)
		require.Equal(t, c.want, p.bytes, c.name)
	}
}

// Destinations store fingerprints, so another function would make every source look like an older copy.
func TestTheFingerprintIsStable(t *testing.T) {
	r := record.Record{Key: []byte("1234"), Value: []byte("56789"), Timestamp: time.UnixMilli(8)}
	require.Equal(t, uint64(0xe3069283_00000011), batch.Fingerprint(&r), "the check value of CRC-32C, and the time")
}
