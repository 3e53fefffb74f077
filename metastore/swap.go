package metastore

import (
	"context"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// SwapSetting changes a cluster-wide setting from one value to another, where "" stands for none,
// and in the same step publishes staged topics as [Store.PublishTopics] does. It does nothing if
// the setting already has the new value, so it may be repeated if the setting never returns to an
// earlier value.
//
// Errors: ErrStale if the setting has a third value, ErrTopicNotFound and *InvalidError.
func (s *Store) SwapSetting(ctx context.Context, key, from, to string, publish ...raftlog.Incarnation) error {
	_, err := s.propose(ctx, swapSetting{setSetting{key, to}, from, settleTopics{true, publish}})
	return err
}

type swapSetting struct {
	To     setSetting
	From   string
	Settle settleTopics
}

func (swapSetting) kind() CommandType { return typeSwapSetting }

func (c swapSetting) appendBody(b []byte) []byte {
	return c.Settle.appendBody(codec.AppendBytes(c.To.appendBody(b), c.From))
}

func (c swapSetting) check() error {
	for _, part := range []command{c.To, setSetting{c.To.Key, c.From}, c.Settle} {
		if err := part.check(); err != nil {
			return err
		}
	}
	return nil
}

func (c swapSetting) apply(t *tx) (any, error) {
	value, err := t.get(keyString(tableSetting, c.To.Key))
	t.fail(err)

	switch string(value) {
	case c.To.Value:
		return nil, nil
	case c.From:
		if _, err := c.Settle.apply(t); err != nil {
			return nil, err
		}
		return c.To.apply(t)
	}
	return nil, ErrStale
}
