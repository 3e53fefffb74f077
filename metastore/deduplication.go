package metastore

import (
	"context"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// The range of TopicConfig.DeduplicationWindow.
const (
	minDeduplicationWindow = time.Second
	maxDeduplicationWindow = 30 * 24 * time.Hour
)

func checkDeduplicationWindow(w time.Duration) error {
	if w != 0 && (w < minDeduplicationWindow || w > maxDeduplicationWindow) {
		return invalid("TopicConfig.DeduplicationWindow", w, "0, or %v to %v (30 days)", minDeduplicationWindow, maxDeduplicationWindow)
	}
	return nil
}

// ceilMillis returns d in milliseconds, rounded up.
func ceilMillis(d time.Duration) uint64 { return uint64((d + time.Millisecond - 1).Milliseconds()) }

// SetDeduplicationWindow changes the Config.DeduplicationWindow of topic incarnation i and
// returns the topic. On success, the change is durable on a quorum. It may be repeated.
//
// Errors: ErrTopicNotFound, those of Topic.Refusal and *InvalidError.
func (s *Store) SetDeduplicationWindow(ctx context.Context, i raftlog.Incarnation, window time.Duration) (Topic, error) {
	if err := checkDeduplicationWindow(window); err != nil {
		return Topic{}, err
	}
	return s.UpdateTopic(ctx, i, func(c *TopicConfig) { c.DeduplicationWindow = window })
}

// EarlierPartitions returns, in rising order, the numbers of partitions from which the topic
// has grown while it had a DeduplicationWindow. The caller must not modify the result.
func (t Topic) EarlierPartitions() []uint32 { return t.grownFrom }

// setDeduplication is proposed only by releases up to 0.6.
type setDeduplication struct {
	Incarnation raftlog.Incarnation
	Window      time.Duration
}

func (setDeduplication) kind() CommandType { return typeSetDeduplication }
func (c setDeduplication) check() error    { return checkDeduplicationWindow(c.Window) }

func (c setDeduplication) appendBody(b []byte) []byte {
	return appendUint(append(b, c.Incarnation[:]...), ceilMillis(c.Window))
}

func (d *decoder) setDeduplication() setDeduplication {
	return setDeduplication{d.id16(), time.Duration(d.UvarintMax(ceilMillis(maxDeduplicationWindow))) * time.Millisecond}
}

func (c setDeduplication) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}

	if head.Config.DeduplicationWindow != c.Window {
		head.Config.DeduplicationWindow = c.Window
		t.putConfig(c.Incarnation, head)
	}
	return t.readPartitions(head.topic(c.Incarnation)), nil
}

// grownFrom reads the earlier numbers of partitions of a topic that now has the given number.
func (d *decoder) grownFrom(partitions uint32) (counts []uint32) {
	var last uint32
	for range d.Count(1) {
		n := d.Uvarint32()
		if n <= last || n >= partitions {
			d.Failf("%d partitions after %d and before %d", n, last, partitions)
		}
		counts = append(counts, n)
		last = n
	}
	return counts
}
