package raftlog_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// An uplink sends all frames of a node one after another, so catch-up delays its other messages.
type uplink struct {
	raftlog.Sender
	bytesPerSecond int
	distance       time.Duration // the delay of each frame once it is sent

	mu   sync.Mutex
	free time.Time // when the last frame has been sent
}

func (u *uplink) Send(to raftlog.NodeID, class uint8, frame []byte) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if now := time.Now(); u.free.Before(now) {
		u.free = now
	}
	u.free = u.free.Add(time.Duration(len(frame)) * time.Second / time.Duration(u.bytesPerSecond))
	time.AfterFunc(time.Until(u.free)+u.distance, func() { u.Sender.Send(to, class, frame) })
}

// The base rate of a paced catch-up is 64 KiB/s here, so the backlog takes 6 s if it is paced throughout.
const (
	pacedWindow  = 64 << 10
	pacedBacklog = 6 * pacedWindow

	fastLink = 100 << 20
	thinLink = 256 << 10 // a full window delays a write by 125 ms
)

// A catchUpLoad describes the writes beside a catch-up.
type catchUpLoad struct {
	link      int           // bytes per second
	distance  time.Duration // one way
	bytes     int           // of each write
	pause     time.Duration // after each write
	elsewhere bool          // the writes go to a group that the sender of the backlog only follows
}

// run returns how long the catch-up took, and the latencies of the writes before and during it, sorted.
func (load catchUpLoad) run(t *testing.T) (took time.Duration, before, during []time.Duration) {
	bubble(t, func(t *testing.T) {
		const behind, other = raftlog.MetadataGroup + 1, raftlog.MetadataGroup + 2
		c, lagging := startLagging(t, 3, 0, func(cfg *raftlog.Config) {
			cfg.MaxCatchUpBytes = pacedWindow
			cfg.Sender = &uplink{Sender: cfg.Sender, bytesPerSecond: load.link, distance: load.distance}
		})
		for i := range pacedBacklog >> 11 {
			c.mustPropose(behind, fmt.Sprintf("%2000d", i))
		}

		written := behind
		if load.elsewhere {
			written = other
			c.moveLeaderAway(other, c.leader(behind))
		}
		write := func() time.Duration {
			began := time.Now()
			c.mustPropose(written, strings.Repeat("x", load.bytes))
			defer virtual.Sleep(load.pause)
			return time.Since(began)
		}
		for began := time.Now(); time.Since(began) < 4*tick; {
			before = append(before, write())
		}

		c.net.isolate(lagging.id, false)
		began := time.Now()
		for goal := c.leader(behind).group(behind).Status().Applied; lagging.group(behind).Status().Applied < goal; {
			require.Less(t, time.Since(began), time.Minute)
			during = append(during, write())
		}
		took = time.Since(began)
	})

	slices.Sort(before)
	slices.Sort(during)
	t.Logf("%v; median write %v before and %v during it, at worst %v",
		took, before[len(before)/2], during[len(during)/2], slices.Max(during))
	return took, before, during
}

// moveLeaderAway makes a node other than n lead g.
func (c *cluster) moveLeaderAway(g raftlog.GroupID, n *node) {
	if c.leader(g) == n {
		require.NoError(c.t, n.group(g).TransferLeadership(c.t.Context(), 0))
	}
}

func TestCatchUpIsNotPacedBesideWritesThatDoNotSuffer(t *testing.T) {
	for name, load := range map[string]catchUpLoad{
		"rare writes":             {link: fastLink, bytes: 1, pause: 10 * time.Millisecond},
		"one write after another": {link: fastLink, bytes: 1},
		"writes to another node":  {link: fastLink, bytes: 1, pause: 10 * time.Millisecond, elsewhere: true},
	} {
		t.Run(name, func(t *testing.T) {
			took, _, _ := load.run(t)
			require.Less(t, took, election)
		})
	}
}

func TestCatchUpIsPacedWhileWritesSuffer(t *testing.T) {
	for name, load := range map[string]catchUpLoad{
		"rare writes":     {link: thinLink, bytes: 1, pause: 100 * time.Millisecond},
		"frequent writes": {link: thinLink, bytes: 1, pause: 10 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			took, before, during := load.run(t)
			require.Less(t, took, 7*time.Second, "never slower than the base rate")

			// A paced write waits for at most one message of the backlog, which takes 8 ms.
			require.Less(t, during[len(during)*3/4], before[len(before)/2]+10*time.Millisecond)
		})
	}
}

// A full window would delay a write by 330, 125 and 60 ms on these links.
func TestCatchUpFindsTheLimitOfALinkWithoutASpike(t *testing.T) {
	longtest.SkipSlow(t)
	for _, link := range []int{thinLink * 3 / 8, thinLink, 2 * thinLink} {
		for _, distance := range []time.Duration{0, 20 * time.Millisecond} {
			for _, pause := range []time.Duration{10 * time.Millisecond, 100 * time.Millisecond} {
				t.Run(fmt.Sprint(link, distance, pause), func(t *testing.T) {
					_, before, during := catchUpLoad{link: link, distance: distance, bytes: 1, pause: pause}.run(t)

					// The last step that went unnoticed was doubled, and one more message may have been in flight.
					message := time.Duration(2<<10) * time.Second / time.Duration(link)
					require.Less(t, slices.Max(during), slices.Max(before)+2*25*time.Millisecond+message)
				})
			}
		}
	}
}

// A small window is slow on a long link, so it must grow. The base rate would take 6 s.
func TestCatchUpReachesFullSpeedOnALongFastLink(t *testing.T) {
	for _, pause := range []time.Duration{10 * time.Millisecond, 100 * time.Millisecond} {
		took, _, _ := catchUpLoad{link: fastLink, distance: 10 * time.Millisecond, bytes: 1, pause: pause}.run(t)
		require.Less(t, took, 1500*time.Millisecond)
	}
}

// The writes alone exceed the base rate, and each of them suffers.
func TestPacedCatchUpOvertakesHeavyWrites(t *testing.T) {
	took, _, _ := catchUpLoad{link: 4 * thinLink, bytes: 2 << 10, pause: 10 * time.Millisecond}.run(t)
	require.Less(t, took, 3*time.Second)
}
