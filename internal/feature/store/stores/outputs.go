package stores

import (
	"context"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/storage"
)

// A proposer without a local copy would need a request for each result, which costs a round trip and more CPU
// time than the command. The leader therefore delays the acknowledgement of such a proposer's batch until its own
// copy has applied the batch, and includes the results, which the producer calls outputs. They are only a shortcut:
// a proposer that gets none asks the replicas.
//
// A copy that misses outputWait delays no further acknowledgement, until it has applied a batch in half that time.

// outputWait is how long an acknowledgement waits for the leader's copy: about 30 ms.
const outputWait headStart = 4

// wantsOutputs reports whether the next batch asks for outputs. With a local copy, Propose waits for that
// instead, so that the store's background work sees the effects of its own commands.
func (h *Handle) wantsOutputs() bool { return h.serving() == nil && h.hurried.Load() == 0 }

// appendCommand commits a command. If outputWait could take over half of the call's time, no batch asks for
// outputs meanwhile. Otherwise a copy that is always just within outputWait would make every such call time
// out, although other replicas have its result.
func (h *Handle) appendCommand(ctx context.Context, command []byte) (storage.Offset, producer.Receipt, error) {
	if headStartOf(ctx).duration() < outputWait.duration() {
		h.hurried.Add(1)
		defer h.hurried.Add(-1)
	}
	return h.log.Append(ctx, command)
}

// deliverOutputs implements ext.Outputs.
func (s *Service) deliverOutputs(p ext.Partition, base storage.Offset, count int, deliver func([][]byte)) {
	var c *localCopy
	h := s.existing(p.Incarnation)
	if h != nil && p == h.log.Commands() {
		c = h.serving()
	}
	if c == nil {
		deliver(nil)
		return
	}

	end := base + storage.Offset(count)
	switch {
	case h.lagging.Load():
		deliver(nil)
		if h.appliesWithin(c, end, outputWait+1) {
			h.lagging.Store(false)
		}
	case h.appliesWithin(c, end, outputWait):
		deliver(c.store.resultsFrom(base, count))
	default:
		h.lagging.Store(true)
		deliver(nil)
	}
}

// appliesWithin reports whether a copy applies the entries below next within a head start.
func (h *Handle) appliesWithin(c *localCopy, next storage.Offset, n headStart) bool {
	s := h.service
	expired := s.deadline.after(&s.env, n)
	return replicaOf(c).UseBriefly(s.env.Life, expired, next, func() error { return nil }) == nil
}

// resultsFrom returns the results of count applied commands from an offset on, up to the first that is missing.
func (r *recorder) resultsFrom(offset storage.Offset, count int) [][]byte {
	results := make([][]byte, 0, count)
	for i := range storage.Offset(count) {
		data, ok := r.result(offset + i)
		if !ok {
			break
		}
		results = append(results, data)
	}
	return results
}
