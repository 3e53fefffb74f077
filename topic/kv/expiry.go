package kv

import (
	"context"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/internal/store/kvstate"
)

// checkExpiry fails, as a read does, if a condition concerns a key that may have expired while the cluster was down.
// The command could not, since its result must not depend on a clock.
func (s *Store) checkExpiry(ctx context.Context, ops []kvstate.Op) error {
	if ctx == nil || !slices.ContainsFunc(ops, func(op kvstate.Op) bool { return op.Conditional }) || !s.handle.InDoubt(ctx) {
		return nil
	}
	for _, op := range ops {
		if !op.Conditional {
			continue
		}
		// A refusal is an absent key, or a caller that may only write.
		if _, err := s.get(ctx, op.Key, false); err != nil && stele.OutcomeOf(err) != stele.OutcomeRefused {
			return err
		}
	}
	return nil
}
