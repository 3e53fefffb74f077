package backup

import (
	"context"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/lease/leasestate"
	"github.com/stelelog/stele/internal/since"
)

// Two restores of one backup have the same log, and would hand out the same fencing tokens. A restore
// therefore ends the log of each set of leases with a command that has its time.

// restoresLeases reports whether a topic of the backup is a set of leases that is to be restored.
func (r *restore) restoresLeases(t topicHeader) bool {
	return leasestate.Holds(t.name, t.config) && r.wants(t.name)
}

// restoreTokens makes the tokens of each set of leases greater than those of earlier restores.
func (r *restore) restoreTokens(ctx context.Context) error {
	for _, h := range r.chain.header.topics {
		if !r.restoresLeases(h) {
			continue
		}

		t := r.staged[h.name]
		if err := r.Meta.Require(since.RestoredTokens); err != nil {
			r.Logger.Warn("a restored set of leases may repeat the fencing tokens of an earlier restore; if there was one, call Set.Advance",
				zap.String("topic", t.Name), zap.Error(err))
			continue
		}

		if err := r.appendCommands(ctx, t, leasestate.Restored(r.Clock.Now())); err != nil {
			return err
		}
	}
	return nil
}
