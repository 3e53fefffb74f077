package stele_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

const (
	// cloned is the member whose disk is copied, and cloneAddr is where the copy listens.
	cloned    = 1
	cloneAddr = "copy:1"
)

// A cloneRig is a cluster of three nodes, and a snapshot of one member's disk.
type cloneRig struct {
	*startRig
	snapshot   *simfs.FS
	disposable bool
}

func newCloneRig(t *testing.T, disposable bool) *cloneRig {
	r := &cloneRig{startRig: newStartRig(t, 3), disposable: disposable}
	for i := range 3 {
		r.open(i, r.configure)
	}
	r.writeOnAll()
	return r
}

func (r *cloneRig) configure(cfg *stele.Config) { cfg.Disposable = r.disposable }

// openClone starts a node from the snapshot. It tells the others that it is at advertise.
func (r *cloneRig) openClone(advertise string) (*stele.Node, error) {
	if r.snapshot == nil {
		r.snapshot = r.disks[cloned].Image(simfs.Kill)
	}

	peers := slices.Clone(r.peers)
	peers[cloned].Addr = advertise
	listener := r.network.Listen(cloneAddr)
	node, err := stele.Open(r.t.Context(), stele.Config{
		Cluster:        "test",
		Name:           peers[cloned].Name,
		InitialMembers: peers,
		Advertise:      advertise,
		Listener:       listener,
		Dialer:         r.network.Dial,
		TrustNetwork:   true,
		Disposable:     r.disposable,
		Dir:            "data",
		FS:             r.snapshot,
		DiskReserve:    -1,
		Logger:         zap.NewNop(),
	})
	if err != nil {
		_ = listener.Close() // Open may have closed it
		return nil, err
	}

	r.t.Cleanup(node.Abort)
	return node, nil
}

// runClone runs a node from the snapshot, kills it after a while, and returns its last readiness.
func (r *cloneRig) runClone(lifetime time.Duration) stele.ReadinessCode {
	clone, err := r.openClone(cloneAddr)
	require.NoError(r.t, err)
	defer clone.Abort()

	time.Sleep(lifetime)
	return clone.Readiness().Code
}

func TestARefusedCloneHaltsAndStaysHalted(t *testing.T) {
	for i, tc := range []struct {
		advertise  string
		disposable bool
	}{
		{advertise: cloneAddr},
		{advertise: "host-1:1"}, // it has the settings of its original too
		{advertise: cloneAddr, disposable: true},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			if i > 0 {
				longtest.SkipSlow(t)
			}
			virtual.Test(t, func(t *testing.T) {
				r := newCloneRig(t, tc.disposable)
				clone, err := r.openClone(tc.advertise)
				require.NoError(t, err)

				time.Sleep(59 * time.Second)
				require.Equal(t, stele.NoLeader, clone.Readiness().Code)

				time.Sleep(15 * time.Second)
				require.Equal(t, stele.Failed, clone.Readiness().Code)
				err = clone.WaitReady(t.Context())
				require.ErrorIs(t, err, stele.ErrRefused)
				require.ErrorContains(t, err, "is a copy")
				_, err = r.network.Dial(t.Context(), "tcp", cloneAddr)
				require.Error(t, err, "it no longer listens")

				// A deploy restarts the original, and a supervisor the clone.
				require.NoError(t, r.nodes[cloned].Close(t.Context()))
				time.Sleep(5 * time.Second)
				require.NoError(t, clone.Close(t.Context()))
				_, err = r.openClone(tc.advertise)
				require.ErrorIs(t, err, stele.ErrRefused)
				require.ErrorContains(t, err, "delete data/CLONED")

				r.open(cloned, r.configure)
				r.writeOnAll()

				require.NoError(t, r.snapshot.Remove("data/CLONED"))
				_, err = r.openClone(tc.advertise)
				require.NoError(t, err, "the advice works")
			})
		})
	}
}

func TestAnOriginalThatReturnsBesideItsCloneDoesNotHalt(t *testing.T) {
	for _, advertise := range []string{cloneAddr, "host-1:1"} {
		t.Run(advertise, func(t *testing.T) {
			longtest.SkipSlow(t)
			virtual.Test(t, func(t *testing.T) {
				r := newCloneRig(t, false)
				require.NoError(t, r.nodes[cloned].Close(t.Context()))
				clone, err := r.openClone(advertise)
				require.NoError(t, err)
				time.Sleep(10 * time.Second)

				r.open(cloned)
				time.Sleep(90 * time.Second)
				original := r.nodes[cloned]
				if advertise == cloneAddr {
					require.Equal(t, stele.NoLeader, original.Readiness().Code, "it is refused, and waits")
					require.Equal(t, stele.Ready, clone.Readiness().Code)
				} else {
					require.Equal(t, stele.Ready, original.Readiness().Code)
					require.Equal(t, stele.Failed, clone.Readiness().Code)
				}

				original.Abort()
				r.open(cloned) // its directory has no mark
			})
		})
	}
}

func TestAMovedNodeThatIsRefusedBrieflyDoesNotHalt(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		r := newCloneRig(t, false)
		moved, err := r.openClone(cloneAddr)
		require.NoError(t, err)
		time.Sleep(30 * time.Second)

		for _, node := range r.nodes {
			node.Abort()
		}
		time.Sleep(90 * time.Second)
		require.Equal(t, stele.NoLeader, moved.Readiness().Code)
	})
}

// Its supervisor sees that the clone is not ready, and does not wait for a minute.
func TestACloneThatKeepsBeingRestartedHalts(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		r := newCloneRig(t, false)
		require.Equal(t, stele.NoLeader, r.runClone(45*time.Second))
		require.Equal(t, stele.Failed, r.runClone(45*time.Second))

		_, err := r.openClone(cloneAddr)
		require.ErrorContains(t, err, "delete data/CLONED")

		// An operator who follows the advice gets the whole minute again.
		require.NoError(t, r.snapshot.Remove("data/CLONED"))
		require.Equal(t, stele.NoLeader, r.runClone(45*time.Second))
	})
}

func TestAnAdmissionEndsTheCountOfRefusals(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		r := newCloneRig(t, false)

		// The member was refused for 50 s, as after a move while its last run was still connected.
		require.NoError(t, r.nodes[cloned].Close(t.Context()))
		require.NoError(t, fsync.ReplaceFile(r.disks[cloned], "data/REFUSED", make([]byte, 10)))
		r.open(cloned)
		time.Sleep(10 * time.Second)

		require.Equal(t, stele.NoLeader, r.runClone(45*time.Second))
	})
}
