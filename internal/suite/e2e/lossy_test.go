//go:build integration

package e2e

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

const (
	lossyDelay = 150 * time.Millisecond // one way
	lossyRate  = 0.05
	// retransmission is how long TCP needs to repeat a lost packet while later ones are being
	// acknowledged: at most a round trip and 200 ms.
	retransmission = 2*lossyDelay + 200*time.Millisecond
)

// lossyTCP delays frames as TCP does on a link that loses packets. A lost frame is sent again, and
// holds up the later frames of its connection until it gets through.
type lossyTCP struct {
	transport.Transport
	mu    sync.Mutex
	rng   *rand.Rand
	lanes map[lossyLane]time.Time // when the last frame gets through
}

type lossyLane struct {
	to    string
	class transport.Class
}

func (l *lossyTCP) Send(to string, class transport.Class, frame []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, lane := time.Now(), lossyLane{to, class}
	for l.rng.Float64() < lossyRate {
		at = at.Add(retransmission)
	}
	if last := l.lanes[lane]; !at.After(last) {
		at = last.Add(time.Nanosecond)
	}
	l.lanes[lane] = at
	time.AfterFunc(time.Until(at), func() { l.Transport.Send(to, class, frame) })
}

// electionsOnLossyLinks counts the elections of eight partitions, half of them idle, and the
// writes that took over 10 s.
func electionsOnLossyLinks(t *testing.T, seed uint64, d time.Duration, electionTicks int) (elections, failed int) {
	rng := rand.New(rand.NewPCG(seed, 0))
	configure := func(cfg *stele.Config) {
		cfg.ElectionTicks, cfg.DiskReserve, cfg.NoLeaderRebalance = electionTicks, -1, true
		cfg.Transport = &lossyTCP{Transport: cfg.Transport, rng: rand.New(rand.NewPCG(rng.Uint64(), 0)), lanes: map[lossyLane]time.Time{}}
	}
	faults := transport.Faults{MinLatency: lossyDelay, MaxLatency: lossyDelay}
	testcluster.Run(t, testcluster.Options{Seed: seed, Faults: faults, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.MustCreate(0, "orders", 8)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(c.T, err)
		terms := func() (sum int) {
			for _, s := range c.Node(0).Status().Partitions {
				if s.Topic == "orders" {
					sum += int(s.Term)
				}
			}
			return sum
		}
		c.Sleep(5 * time.Second)
		elections = -terms()
		for i, end := uint32(0), time.Now().Add(d); time.Now().Before(end); i++ {
			ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
			if _, err := p.ProduceTo(ctx, "orders", i%4, stele.Record{}); err != nil {
				failed++
			}
			cancel()
		}
		elections += terms()
	})
	return elections, failed
}

// The timing that the manual gives for such links keeps its leaders. The default does not.
func TestTimingForLossyLinks(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range longtest.Pick[uint64](1, 4) {
		elections, failed := electionsOnLossyLinks(t, seed, longtest.Pick(30*time.Second, 5*time.Minute), 50)
		require.Zero(t, elections, "seed %d", seed)
		require.Zero(t, failed, "seed %d", seed)
	}
	elections, _ := electionsOnLossyLinks(t, 0, longtest.Pick(15*time.Second, 45*time.Second), 0)
	t.Log(elections, "elections with the default timing")
	require.Positive(t, elections)
}
