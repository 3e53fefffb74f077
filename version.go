package stele

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/metastore"
)

// ClusterVersionError reports that a feature Needs a higher cluster version than the cluster
// Has. Behind names the members that do not support it. The outcome is Retry: the version rises
// once those members are upgraded or raise Config.MaxVersion. Calls wait for that before they
// return this error; see [Open].
type ClusterVersionError = metastore.ClusterVersionError

// outdatedMembers returns the members that keep the cluster version from rising. A follower returns the
// leader's last report.
func (n *Node) outdatedMembers() []string {
	if p := n.parts.Load(); p != nil {
		if names, ok := p.steward.Behind(); ok {
			return names
		}
	}
	if h := n.heartbeater.Load(); h != nil {
		return h.Behind()
	}
	return nil
}

// awaitVersion calls op. If op needs a higher cluster version, awaitVersion waits
// for that version and calls op again.
func (n *Node) awaitVersion(ctx context.Context, p *parts, op func() error) error {
	for awaited := uint64(0); ; {
		err := op()
		var low *ClusterVersionError
		if !errors.As(err, &low) || OutcomeOf(err) != OutcomeRetry {
			return err
		}
		// Waiting cannot help if this node does not support the version, or has already waited for it.
		if low.Needs > n.cfg.MaxVersion || low.Needs <= awaited {
			return err
		}

		awaited = low.Needs
		_, err = n.await(ctx, func(*parts) (<-chan struct{}, error) {
			_, changed := p.meta.Watch()
			return changed, p.meta.Require(awaited)
		})
		if err != nil {
			return fmt.Errorf("stele: wait for the cluster version: %w", err)
		}
	}
}

// withVersion calls op, and calls it again once the cluster has the version that op needs.
func withVersion[T any](ctx context.Context, n *Node, p *parts, op func() (T, error)) (result T, err error) {
	err = n.awaitVersion(ctx, p, func() (err error) {
		result, err = op()
		return err
	})
	return result, err
}

// perform calls op once the node is serving, and again if it must wait for the cluster
// version. call names the method in errors.
func (n *Node) perform(ctx context.Context, call string, op func(*parts) error) error {
	p, err := n.serving(ctx, call)
	if err != nil {
		return err
	}
	return n.awaitVersion(ctx, p, func() error { return op(p) })
}

// request calls op once the node is serving, as perform does, and returns op's result.
func request[T any](ctx context.Context, n *Node, call string, op func(*parts) (T, error)) (result T, err error) {
	err = n.perform(ctx, call, func(p *parts) (err error) {
		result, err = op(p)
		return err
	})
	return result, err
}
