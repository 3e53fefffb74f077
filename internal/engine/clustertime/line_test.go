package clustertime

import (
	"encoding/hex"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const epoch = 50 * 365 * 24 * time.Hour

// voteOf returns the vote of clocks that are off by some durations from now.
func voteOf(now instant, nodes int, offsets ...time.Duration) vote {
	v := vote{nodes: nodes}
	for _, off := range offsets {
		v.clocks = append(v.clocks, span{now, now}.add(off))
	}
	return v
}

// Property: S9
func TestTheWallTimeFollowsAMajority(t *testing.T) {
	const near, far = 59 * time.Second, time.Hour
	for _, c := range []struct {
		nodes        int
		offsets      []time.Duration
		step, spread time.Duration
	}{
		{1, []time.Duration{far}, far, 0},
		{3, []time.Duration{far}, 0, 0},
		{2, []time.Duration{0, near}, 0, 0},
		{2, []time.Duration{far, 0}, 0, far},
		{2, []time.Duration{far + near, far}, far, 0},
		{2, []time.Duration{-far - near, -far}, -far, 0},
		{3, []time.Duration{far, 0}, 0, far},
		{3, []time.Duration{far, 0, 0}, 0, 0},
		{3, []time.Duration{far, 0, -far}, 0, 0},
		{3, []time.Duration{0, -far, -far}, -far, 0},
		{4, []time.Duration{far, far}, 0, 0},
		{4, []time.Duration{0, 0, far, far}, 0, far},
	} {
		l := line{steady: span{epoch, epoch}, shared: true}.correct(voteOf(epoch, c.nodes, c.offsets...))
		require.Equal(t, c.step, l.lag, "%+v", c)
		require.Equal(t, c.spread, l.spread, "%+v", c)
		require.Equal(t, span{epoch, epoch}, l.steady, "%+v", c)
	}
}

// However often a running node's clock is set, no record looks older than it is, and the steady
// time is the time that has passed.
func TestNoStepMakesARecordOlder(t *testing.T) {
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		now, off := epoch, time.Duration(0)
		l := line{steady: span{now, now}, shared: true}
		written := map[instant]time.Time{}
		for range 3 * maxSteps {
			off += time.Duration(rng.IntN(7)-3) * time.Duration(1+rng.IntN(3600)) * time.Second
			l = l.correct(voteOf(now, 1, off))
			written[now] = Reading{l, now + off}.Stamp()
			passed := time.Duration(1+rng.IntN(600)) * time.Second
			now, l.steady = now+passed, l.steady.add(passed)
			r := Reading{l, now + off}
			for at, stamp := range written {
				require.GreaterOrEqual(t, stamp.UnixMilli(), r.Cutoff(now-at), "seed %d", seed)
			}
		}
		require.Equal(t, span{now, now}, l.steady)
		require.LessOrEqual(t, len(l.steps), maxSteps)
	}
}

func TestBriefRunsCountTheirDowntime(t *testing.T) {
	now := epoch
	l := line{steady: span{now, now}, shared: true}
	for range 3 {
		now += time.Hour
		l = advance(nil, &l, voteOf(now, 1, 0), true)
		require.Equal(t, now-time.Hour, l.steady.earliest, "only the last outage is in doubt")
	}
	now += time.Second
	l = advance(nil, &l, voteOf(now, 1, -10*time.Minute), true)
	require.Equal(t, now-10*time.Minute, l.wall().earliest, "the clock was corrected while the node was down")
	require.Equal(t, 50*time.Minute+time.Second, l.doubt())
}

func FuzzFormats(f *testing.F) {
	l := line{revision: 3, steady: span{100, 101}, lag: -2, steps: []step{{50, 7, 4}}, shared: true, alone: true, spread: 1}
	held := l
	held.hold, held.floor = 5, 6
	setBack := held
	setBack.setback = 7
	setBack.restored = 8
	for golden, data := range map[string][]byte{
		"010301000102c801ca010301640e08":         l.append(nil),
		"020301000102c801ca010301640e080a0c":     held.append(nil),
		"030301000102c801ca010301640e080a0c0e08": setBack.append(nil),
		"030161":                                 encodeRequest("a")[len(encodeRequest(""))-2:],
	} {
		require.Equal(f, golden, hex.EncodeToString(data))
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		_, _ = decodeRequest(data)
		_, _, _ = decodeResponse(data)
		if l, err := decodeLine(data); err == nil {
			again, err := decodeLine(l.append(nil))
			require.NoError(t, err)
			require.Equal(t, l, again)
			r := Reading{advance(nil, l, voteOf(epoch, 1, 0), true), epoch}
			past, _ := r.line.inherit(*l, today)
			r.line = r.line.with(&past)
			r.Trusting().Since(time.UnixMilli(r.Cutoff(time.Hour)))
		}
	})
}
