package move

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

func TestRemovalSteps(t *testing.T) {
	type set = []storage.ReplicaID
	all := set{1, 2, 3}
	for name, c := range map[string]struct {
		planned storage.ReplicaID
		voters  set
		facts   removalFacts
		step    moveStep
		removed storage.ReplicaID
	}{
		"follower":          {3, all, removalFacts{all, all, nil, false}, stepChange, 3},
		"leader":            {1, all, removalFacts{all, all, nil, false}, stepTransfer, 0},
		"another lags":      {3, all, removalFacts{all, set{1, 3}, nil, false}, stepWait, 0},
		"another is dead":   {3, all, removalFacts{all, set{1, 3}, set{2}, false}, stepChange, 2},
		"another has left":  {3, set{1, 3}, removalFacts{all, set{1, 3}, nil, false}, stepFinish, 2},
		"last copy corrupt": {2, all[:2], removalFacts{all[:2], all[:2], nil, true}, stepWait, 0},
	} {
		next := stepOf(&moveFacts{
			self: 1, safe: true, conf: storage.ConfState{Voters: c.voters},
			target: &metastore.Target{Remove: c.planned}, removal: c.facts,
		})
		require.Equal(t, c.step, next.step, name)
		if next.step == stepChange {
			require.Equal(t, set{c.removed}, next.change.Remove, name)
			require.Equal(t, 2, next.change.MinVoters, name)
		} else {
			require.Equal(t, c.removed, next.removed, name)
		}
	}
}
