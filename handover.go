package stele

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/node/disposal"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/raftlog"
)

// handOverPoll is how often a stopping disposable node looks at its progress.
const handOverPoll = time.Second

func (n *Node) newDisposalAgent(p *parts, self NodeID) *disposal.Agent {
	return disposal.NewAgent(disposal.Config{
		Meta:       p.meta,
		Self:       self,
		Disposable: n.cfg.Disposable,
		Backlog:    func() bool { return p.ingress.Stats().BacklogBytes > 0 },
		Problems:   n.problems,
	})
}

// announceStop makes the cluster evacuate a disposable node, which stays a member until handOver.
func (n *Node) announceStop() { n.stopping.Store(n.cfg.Disposable) }

// handOver is WaitToStop for a disposable member. It returns nil only once the node has been removed.
func (n *Node) handOver(ctx context.Context) error {
	n.announceStop()

	waiting := n.problems.Track(problem.StopWaiting)
	defer waiting.End()
	warnAt := clock.System().Now().Add(problem.StopWaiting.After)

	for {
		_, on := n.readiness()
		ended := errors.Join(n.ended(), ctx.Err()) // read first, because a removal also ends the node
		if n.wasRemoved() {
			return nil
		}

		state, begun := n.requestDeparture()
		if ended != nil {
			n.log.Error("the node has not finished its hand-over; keep its disk if you can", zap.String("state", state))
			return raftlog.Unknown(fmt.Errorf("stele: the hand-over of %s has not finished: %s: %w", n.Name(), state, ended))
		}

		if begun {
			waiting.End() // the leader reports a decommission that is stuck
		} else {
			waiting.Fail(problem.Subject{Node: n.Name()}, errors.New(state))
		}
		if now := clock.System().Now(); now.After(warnAt) {
			warnAt = now.Add(time.Minute)
			n.log.Warn("waiting to stop", zap.String("reason", state))
		}

		_ = clock.Sleep(ctx, clock.System(), handOverPoll, on.own) // the next round sees that ctx has ended
	}
}

// requestDeparture tells the agent to leave. It describes how far the decommission is, or why it has not begun.
func (n *Node) requestDeparture() (state string, begun bool) {
	p := n.parts.Load()
	if p == nil {
		return n.notMemberReason(), false
	}
	p.disposal.Stop()

	if self, ok := p.meta.Member(n.ids().Node); ok && self.Liveness.Draining() {
		at, err := p.progress(self)
		if err != nil {
			return "it is draining: " + err.Error(), true
		}
		return at.String(), true
	}

	if err := p.disposal.Obstacle(); err != nil {
		return err.Error(), false
	}
	return "the cluster has not confirmed its departure", false
}
