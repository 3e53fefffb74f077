package metastore

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

// current and the functions that follow describe the build of a member.
func current(*fakeNode) {}

// withoutFloor is release 0.12.0.
func withoutFloor(n *fakeNode) { n.older, n.newest = true, NewestOf(10) }

// heldBelowFloor is release 0.12.0 with a MaxVersion of 8.
func heldBelowFloor(n *fakeNode) { n.older, n.newest = true, NewestOf(OldestVersion-1) }

// withBuilds runs f on a new cluster of such members. It has no leader yet.
func withBuilds(t *testing.T, f func(*testing.T, *fakeCluster), builds ...func(*fakeNode)) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, len(builds))
		c.floor = OldestVersion
		for i, build := range builds {
			c.startWith(raftlog.NodeID(i+1), simfs.New(1), build)
		}
		f(t, c)
	})
}

// timeToFloor elects node 1, and returns how long it takes until a node has caught up.
func (c *fakeCluster) timeToFloor(node raftlog.NodeID) time.Duration {
	began := time.Now()
	c.elect(1)
	<-c.nodes[node].store.CaughtUp()
	require.EqualValues(c.t, OldestVersion, c.nodes[node].store.ClusterVersion())
	return time.Since(began)
}

// afterElection is the last index of a log that has only the entry of its first leader.
const afterElection = genesisIndex + 1

func TestTheLeaderRaisesTheFloorAtOnceWithOneEntry(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		require.Zero(t, c.timeToFloor(3))
		time.Sleep(10 * time.Second)
		require.Equal(t, afterElection+1, c.last(), "the probes are not proposed")
	}, current, withoutFloor, current)
}

func TestAFollowerRaisesTheFloorIfTheLeaderDoesNot(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		require.Equal(t, c.nodes[3].store.config.AttemptTimeout, c.timeToFloor(3))
		require.Equal(t, afterElection+1, c.last(), "the leader does not propose the probe")
	}, withoutFloor, withoutFloor, current)
}

func TestADeferredFloorIsLeftToAHigherRaise(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		s := c.nodes[1].store
		c.elect(1)
		time.Sleep(s.config.AttemptTimeout / 2)
		require.False(t, s.AppliedCaughtUp())

		require.NoError(t, s.SetVersion(t.Context(), NewestVersion))
		synctest.Wait()
		require.True(t, s.AppliedCaughtUp())
		time.Sleep(10 * time.Second)
		require.Equal(t, afterElection+1, c.last())
	}, func(n *fakeNode) { n.defers = true })
}

func TestAMemberThatWasSilentAtTheRaiseIsRefusedIfItIsOlder(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		c.silence(3)
		require.Equal(t, c.nodes[1].store.config.AttemptTimeout, c.timeToFloor(1))

		synctest.Wait()
		err := c.nodes[3].store.machine.db.run(func() error {
			return checkReadable(c.nodes[3].store.machine.db.newest(), c.nodes[3].newest)
		})
		require.ErrorAs(t, err, new(*NewerStateError))
	}, current, current, heldBelowFloor)
}

func TestTheFloorNeedsTheSupportOfAMajority(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		c.silence(2)
		c.elect(1)
		time.Sleep(time.Hour)
		require.Equal(t, afterElection, c.last())
		require.Contains(t, c.nodes[1].store.CatchingUp(), "no answer from node-2")

		c.silence(0)
		<-c.nodes[1].store.CaughtUp()
	}, current, withoutFloor)
}

// The others are a majority, and one of them leads.
func TestAMemberThatAnswersHoldsTheClusterBelowTheFloor(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		c.elect(1)
		time.Sleep(time.Hour)
		require.Equal(t, afterElection, c.last())
		for _, node := range []raftlog.NodeID{1, 2} {
			require.Contains(t, c.nodes[node].store.CatchingUp(), "not supported by node-3")
		}

		// The leader still commits the changes of the older member, in a form that it can read.
		older := c.nodes[3].store
		_, err := older.CreateTopic(t.Context(), TopicSpec{Name: "orders"})
		require.NoError(t, err)
		require.LessOrEqual(t, older.NewestApplied(), NewestOf(firstVersion))
	}, current, current, heldBelowFloor)
}

func TestAClientWaitsForTheFloor(t *testing.T) {
	withBuilds(t, func(t *testing.T, c *fakeCluster) {
		c.elect(1)
		member := c.nodes[1].store
		config := Config{Caller: toMember{member}}
		require.NoError(t, member.SetVersion(t.Context(), OldestVersion-1))

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := OpenClient(ctx, config)
		require.Equal(t, &ClusterVersionError{Needs: OldestVersion, Has: OldestVersion - 1}, err)

		require.NoError(t, member.SetVersion(t.Context(), OldestVersion))
		client, err := OpenClient(t.Context(), config)
		require.NoError(t, err)
		require.NoError(t, client.Close())
	}, withoutFloor)
}

// toMember sends all calls to one store.
type toMember struct{ *Store }

func (m toMember) Call(ctx context.Context, _ raftlog.NodeID, method string, request []byte) ([]byte, error) {
	return m.HandleCall(ctx, 0, method, request)
}

func TestAStoreCannotBeHeldBelowTheFloor(t *testing.T) {
	config := Config{FS: simfs.New(1), Dir: "db", Node: 1, Replica: 11, Genesis: testGenesis(1), Caller: toMember{}}
	config.Newest = NewestOf(OldestVersion)
	require.NoError(t, config.withDefaults().validate())

	config.Newest--
	require.ErrorAs(t, config.withDefaults().validate(), new(*InvalidError))
}
