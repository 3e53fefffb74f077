package metastore

import (
	"context"
	"time"

	"github.com/stelelog/stele/raftlog"
)

// setRetention changes a topic's retention.
type setRetention struct {
	Incarnation raftlog.Incarnation
	Retention   Retention
}

func (setRetention) kind() CommandType { return typeSetRetention }
func (c setRetention) check() error    { return c.Retention.check() }

func (c setRetention) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Retention.rounded().Age.Milliseconds()))
	return appendUint(b, uint64(c.Retention.Bytes))
}

func (d *decoder) setRetention() setRetention {
	return setRetention{d.id16(), Retention{
		Age: time.Duration(d.UvarintMax(uint64(MaxRetentionAge.Milliseconds()))) * time.Millisecond, Bytes: int64(d.UvarintMax(MaxRetentionBytes)),
	}}
}

// apply is idempotent. It only records the setting, which the partitions enforce.
func (c setRetention) apply(t *tx) (any, error) {
	head, err := t.changeable(c.Incarnation)
	if err != nil {
		return nil, err
	}
	if head.Config.Retention != c.Retention {
		head.Config.Retention = c.Retention
		if err := head.Config.checkCompaction(); err != nil {
			return nil, err
		}
		t.putConfig(c.Incarnation, head)
	}
	return existingTopic(t, createTopic{Incarnation: c.Incarnation, Name: head.Name}, head)
}

// SetRetention changes the retention of topic incarnation i and returns the topic. On success,
// the change is durable on a quorum. It may be repeated, and does not affect a newer topic with
// the same name.
//
// Errors: ErrTopicNotFound, those of Topic.Refusal, *InvalidError, and *ClusterVersionError
// below version 3.
func (s *Store) SetRetention(ctx context.Context, i raftlog.Incarnation, r Retention) (Topic, error) {
	if err := r.check(); err != nil {
		return Topic{}, err
	}
	return s.proposeTopic(ctx, setRetention{i, r.rounded()})
}
