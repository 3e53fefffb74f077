package topic

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/metastore"
)

// withLostLogs returns a reconciler whose copies of lost logs take every slot, while one more waits.
func withLostLogs() (rc *reconciler, assigned []metastore.NodeAssignment) {
	m := new(Manager)
	m.cfg.Clock = clock.System()
	rc = newReconciler(m)
	for i := range uint32(fillsAtOnce + 1) {
		a := metastore.NodeAssignment{Topic: new(metastore.Topic), Partition: metastore.Partition{Index: i}}
		assigned = append(assigned, a)

		lost := &lostLog{r: new(replica)}
		if i < fillsAtOnce {
			lost.fill = &fill{done: make(chan struct{})}
		}
		rc.restores[addressOf(a)] = lost
		rc.later(addressOf(a)) // it has failed to open
	}
	return rc, assigned
}

func TestCopiesOfLostLogsNeedNoPasses(t *testing.T) {
	rc, assigned := withLostLogs()
	require.Zero(t, rc.nextRetry())
	require.Zero(t, rc.reconcileRestores(t.Context(), assigned))
}

func TestCopiesOfLostLogsCountTowardsTheLimit(t *testing.T) {
	rc, _ := withLostLogs()
	r := new(replica)
	r.Lead.Store(new(local.Leadership))
	r.behind.Store(2)
	rc.m.mu.replicas = map[address]*replica{{}: r}

	require.NotPanics(t, rc.startFills, "this manager cannot start a copy")
	require.Empty(t, rc.fills)
}
