package topic

import (
	"cmp"
	"context"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/forward"
	"github.com/stelelog/stele/topic/internal/partition"
	"github.com/stelelog/stele/topic/internal/request"
)

func (m *Manager) newForwardServer() *forward.Server {
	return &forward.Server{Clock: m.cfg.Clock, Keep: m.cfg.CallTimeout, Done: m.life.Done(), Submit: m.submitForwarded}
}

// submitForwarded starts to append one batch of a forward request.
func (m *Manager) submitForwarded(ctx context.Context, b forward.Batch, to forward.Reporter) {
	r, err := m.serving(b.Address)
	switch {
	case err != nil:
		to.Report(resultOf(partition.Ack{Err: err}))
	case m.refuses(r) != nil:
		m.reportRefusal(r, to)
	case r.Lead.Load().Term < b.Term: // the caller knows a newer leader
		to.Report(resultOf(partition.Ack{Err: &raftlog.NotLeaderError{Group: r.Where().Group}}))
	default:
		m.appendForwarded(ctx, r, b.Data, to)
	}
}

func (m *Manager) appendForwarded(ctx context.Context, r *replica, data []byte, to forward.Reporter) {
	m.stats.served.Add(1)
	_, end := m.traceCommit(ctx, r, data)
	call := partition.Waiter{Done: func(a partition.Ack) {
		a.Err = m.reopen(r, a.Err)
		end(a.Err)
		to.Report(resultOf(a))
	}}
	if to.WantsSync() {
		call.Synced = func() { to.Report(forward.Result{State: forward.Synced}) }
	}
	if err := r.part.AppendEncoded(data, call); err != nil {
		call.Done(partition.Ack{Err: err})
	}
}

// reportRefusal reports why r takes no records. That can need a linearizable read,
// which the other batches of the request must not wait for.
func (m *Manager) reportRefusal(r *replica, to forward.Reporter) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.mu.closed {
		to.Report(resultOf(partition.Ack{Err: ErrPartitionClosed}))
		return
	}
	m.running.Go(func() {
		ctx, cancel := clock.WithTimeout(m.life, m.cfg.Clock, m.cfg.CallTimeout)
		defer cancel()
		to.Report(resultOf(partition.Ack{Err: cmp.Or(m.refusal(ctx, r), request.ErrUndeleting)}))
	})
}

func resultOf(a partition.Ack) forward.Result {
	if a.Err != nil {
		return forward.Result{State: forward.Failed, Error: request.EncodeError(a.Err)}
	}
	return forward.Result{State: forward.Committed, Base: a.Base}
}
