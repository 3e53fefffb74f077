//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

const (
	heldTopic = "backlog"
	// maxUnsettled is the documented limit of a queue in one partition.
	maxUnsettled = 4096
	heldBatch    = 512
	heldRecords  = maxUnsettled + 6*heldBatch
	heldAcks     = 256 // at most
)

// A heldQueue is a queue with a long backlog whose workers keep nearly all that they receive,
// so that it spends the program at its limit. In the end, retention removes the rest.
//
// Property: Q3, Q4
type heldQueue struct {
	*trial
	history heldQueueHistory
}

type heldQueueHistory struct {
	received        []stele.Offset
	acksSent, acked int64
	most            int64 // records that were certainly unsettled at once
}

func (h *heldQueue) prepare(ctx context.Context, n *stele.Node, producer *stele.Producer) error {
	if _, err := n.CreateQueue(ctx, heldTopic, "holders", stele.QueueConfig{Visibility: 24 * time.Hour}); err != nil {
		return err
	}
	batch := slices.Repeat([]stele.Record{{Value: make([]byte, 24)}}, heldBatch)
	for next := stele.Offset(0); next < heldRecords; next += heldBatch {
		err := producer.ProduceIf(ctx, stele.TopicPartition{Topic: heldTopic}, next, batch...)
		if _, exists := errors.AsType[*stele.ConflictError](err); err != nil && !exists {
			return err
		}
	}
	return nil
}

// receive leases what it can get within a second.
func (h *heldQueue) receive(ctx context.Context, q *stele.Queue, limit int) ([]stele.QueueMessage, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	messages, err := q.Receive(ctx, limit)
	h.record(func() {
		for _, m := range messages {
			h.history.received = append(h.history.received, m.Offset)
		}
		h.history.most = max(h.history.most, int64(len(h.history.received))-h.history.acksSent)
	})
	return messages, err
}

// take receives a batch and acknowledges up to four of its records, but never the first.
func (h *heldQueue) take(ctx context.Context, c *client) error {
	q, err := c.node.OpenQueue(ctx, heldTopic, "holders")
	if err != nil {
		return err
	}
	messages, err := h.receive(ctx, q, 1+c.rng.IntN(maxUnsettled/2))
	if err != nil {
		return err
	}
	var n int64
	h.record(func() {
		n = min(int64(len(messages)-1), 4, heldAcks-h.history.acksSent)
		h.history.acksSent += n
	})
	if n == 0 {
		return nil
	}
	if err = q.Ack(ctx, messages[1:1+n]...); c.effectOf(err) == happened {
		h.record(func() { h.history.acked += n })
	}
	return err
}

func (h *heldQueue) check(ctx context.Context, n *stele.Node) error {
	q, err := n.OpenQueue(ctx, heldTopic, "holders")
	if err != nil {
		return err
	}
	_, _ = h.receive(ctx, q, maxUnsettled) // times out at the limit
	status, err := q.Status(ctx)
	if err != nil {
		return err
	}
	if err := h.inspect(func() error { return checkBound(&h.history, status) }); err != nil {
		return err
	}
	if h.p.c.Config(0).SegmentBytes == 0 {
		return nil // the only segment cannot be removed
	}
	if _, err := n.SetRetention(ctx, heldTopic, stele.Retention{Bytes: 1}); err != nil {
		return err
	}
	ranges, err := n.Offsets(ctx, heldTopic)
	if err != nil {
		return err
	}
	removed := int64(ranges[0].Start) - status.Leased - status.Acked
	if removed <= 0 || status.Removed != removed {
		return fmt.Errorf("the topic starts at %d, and the status is %+v", ranges[0].Start, status)
	}
	return nil
}

// checkBound checks that a queue never exceeded its limit, and that it has reached it
// although its first record is unsettled.
func checkBound(h *heldQueueHistory, s stele.QueueStatus) error {
	distinct := len(slices.Compact(slices.Sorted(slices.Values(h.received))))
	switch {
	case h.most > maxUnsettled:
		return fmt.Errorf("%d records were unsettled at once", h.most)
	case distinct != len(h.received):
		return fmt.Errorf("%d records had %d leases", distinct, len(h.received))
	case s.Leased != maxUnsettled || s.Acked < h.acked || s.Acked > h.acksSent || s.Depth+s.Acked+s.Removed != heldRecords:
		return fmt.Errorf("after %d to %d acknowledgements, the status is %+v", h.acked, h.acksSent, s)
	}
	return nil
}
