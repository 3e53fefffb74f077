package peers

import (
	"context"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// serveMetadata serves metastore.MethodPoll and clientMethod with what the peer's user may see.
func (n *Network) serveMetadata(ctx context.Context, q request) ([]byte, error) {
	p := n.parts.Load()
	if p == nil {
		return nil, raftlog.Retry(n.cfg.ErrNotReady)
	}

	gate := n.cfg.Gate
	user := q.from.User
	sight, err := gate.Sight(ctx, user, p.Meta)
	if err != nil {
		return nil, err
	}

	var filter metastore.PollFilter
	switch sight {
	case permit.SeesNothing:
		filter.Refusal = func() error { return gate.DenyWithoutRule(user) }
	case permit.SeesOwn:
		filter.Topics = func(all []*metastore.Topic) ([]*metastore.Topic, error) { return gate.Visible(ctx, user, p.Meta, all) }
	case permit.SeesAll:
	}

	response, err := p.Meta.ServePoll(ctx, q.body, filter)
	if err != nil || sight != permit.SeesAll {
		return response, err
	}

	// The user may have lost rights while the poll was held.
	if sight, err = gate.Sight(ctx, user, p.Meta); err != nil || sight != permit.SeesAll {
		return n.serveMetadata(ctx, q)
	}
	return response, nil
}

// servesInstead reports whether a relay must answer a call itself. The target does not learn the user, so it would send all
// metadata, and any member can continue where another has left off.
func (n *Network) servesInstead(ctx context.Context, from transport.Peer, method string) bool {
	if from.User == "" || !n.cfg.Gate.Restricts() || (method != metastore.MethodPoll && method != clientMethod) {
		return false
	}

	p := n.parts.Load()
	if p == nil {
		return true
	}
	sight, err := n.cfg.Gate.Sight(ctx, from.User, p.Meta)
	return err != nil || sight != permit.SeesAll
}
