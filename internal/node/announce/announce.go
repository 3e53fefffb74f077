// Package announce writes to the metadata what a member's configuration says: the cluster's initial
// state and the member's zone. Each function blocks, and first waits until the metadata has caught up.
package announce

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// seedRetryDelay is the delay before a failed proposal of the initial state is retried, unless
// the metadata changes sooner.
const seedRetryDelay = time.Second

// InitialState proposes state. Only the first proposal in the cluster takes effect. It calls tried
// after each attempt, or if none is needed.
func InitialState(ctx context.Context, meta *metastore.Store, state metastore.InitialState, tried func(), log *zap.Logger) error {
	select {
	case <-meta.CaughtUp():
	case <-ctx.Done():
		return ctx.Err()
	}

	// A restart must not wait for a write, which a full disk would hold up.
	if seeded, err := meta.Seeded(); seeded && err == nil {
		tried()
		return nil
	}

	for {
		_, changed := meta.Watch()
		seeded, err := meta.Seed(ctx, state)
		tried()

		switch {
		case err == nil:
			if seeded {
				log.Info("created the cluster's initial state")
			}
			return nil
		case !errors.Is(err, raftlog.ErrRefused):
			log.Debug("cannot create the cluster's initial state; retrying", zap.Error(err))
		default:
			log.Error("cannot create the cluster's initial state", zap.Error(err))
			return err
		}

		if clock.Sleep(ctx, seedRetryDelay, changed) != nil || ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// Zone keeps the node's zone in the metadata equal to zone, until ctx ends.
func Zone(ctx context.Context, meta *metastore.Store, self raftlog.NodeID, zone string, log *zap.Logger) {
	clock.Loop(ctx, meta.CaughtUp(), func() clock.Wake {
		_, changed := meta.Watch()
		m, ok := meta.Member(self)
		if ok && m.Zone != zone {
			if err := meta.SetZone(ctx, self, m.Nonce, zone); err != nil {
				log.Debug("cannot record the zone; retrying", zap.Error(err))
				return clock.Wake{After: time.Second}
			}
		}
		return clock.Wake{On: changed}
	})
}
