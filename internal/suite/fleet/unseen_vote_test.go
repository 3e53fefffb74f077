//go:build integration

package fleet

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/transport"
)

// A promotionLink holds back its node's requests for promotion until it is armed. From the next request on, the
// node gets no raft messages, so it does not learn the result.
type promotionLink struct {
	transport.Transport
	armed, deaf atomic.Bool
}

func (l *promotionLink) Start(id transport.Identity, h transport.Handler) error {
	return l.Transport.Start(id, deafHandler{h, &l.deaf})
}

func (l *promotionLink) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if method == membership.MethodPromote {
		if !l.armed.Swap(false) {
			return nil, transport.ErrInterrupted
		}
		l.deaf.Store(true)
	}
	return l.Transport.Call(ctx, to, method, req)
}

type deafHandler struct {
	transport.Handler
	deaf *atomic.Bool
}

func (h deafHandler) HandleFrame(from transport.Peer, class transport.Class, frame []byte) {
	if !h.deaf.Load() {
		h.Handler.HandleFrame(from, class, frame)
	}
}

func TestAnEmptyNodeDoesNotStopWithAVoteThatItHasNotSeen(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 1, disposable: true, configure: slowTicks}, func(f *fleet) {
		link := new(promotionLink)
		f.configure = func(cfg *stele.Config) {
			slowTicks(cfg)
			link.Transport = cfg.Transport
			cfg.Transport = link
		}
		next := f.launch(1)[0]
		virtual.Sleep(30 * time.Second) // a new leader promotes no learner

		link.armed.Store(true)
		f.until(10*time.Second, "it has a vote", func() bool { return f.member(next).Seat == stele.SeatVoter })
		f.split(next)

		err := next.node().WaitToStop(f.within(30 * time.Second))
		require.ErrorIs(f, err, stele.ErrOutcomeUnknown)
		require.ErrorContains(f, err, "may have been given a vote")

		link.deaf.Store(false)
		f.net.HealAll()
		f.retire(next)
		require.NoError(f, put(f.within(time.Minute), f.first(), "a"))
	})
}

func TestAnEmptyNodeLeavesAFleetOfOneAtOnce(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, options{size: 1, disposable: true, configure: slowTicks}, func(f *fleet) {
		f.configure = func(cfg *stele.Config) {
			slowTicks(cfg)
			cfg.Transport = &promotionLink{Transport: cfg.Transport}
		}
		next := f.launch(1)[0]
		virtual.Sleep(30 * time.Second)

		began := time.Now()
		require.NoError(f, next.node().Shutdown(f.within(time.Minute)))
		require.Less(f, time.Since(began), time.Second)
	})
}
