package metastore

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/raftlog"
)

// withTopic runs f in a cluster that has the topic inc(1).
func withTopic(t *testing.T, version uint64, f func(t *testing.T, c *fakeCluster, leader, follower *Store)) {
	inCluster(t, 3, func(t *testing.T, c *fakeCluster) {
		leader := c.nodes[1].store
		require.NoError(t, leader.SetVersion(t.Context(), version))
		_, err := leader.CreateTopic(t.Context(), TopicSpec{Name: "orders", Incarnation: inc(1)})
		require.NoError(t, err)
		f(t, c, leader, c.nodes[2].store)
	})
}

// loseResponse calls meanwhile in place of the next response.
func (c *fakeCluster) loseResponse(meanwhile func()) {
	lost := false
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault = func(_ raftlog.NodeID, handled bool) error {
		if !handled || lost {
			return nil
		}
		lost = true
		meanwhile()
		return errors.New("the connection broke")
	}
}

func addHour(c *TopicConfig) { c.Retention.Age += time.Hour }

func TestConcurrentUpdatesAddUp(t *testing.T) {
	// Without a request ID, the entry must apply as in the releases, which take it for a duplicate.
	for version, want := range map[uint64]time.Duration{OldestVersion - 1: time.Hour, OldestVersion: 2 * time.Hour} {
		withTopic(t, version, func(t *testing.T, _ *fakeCluster, leader, follower *Store) {
			topic, err := follower.UpdateTopic(t.Context(), inc(1), func(c *TopicConfig) {
				if c.Retention.Age == 0 {
					_, err := leader.UpdateTopic(t.Context(), inc(1), addHour)
					require.NoError(t, err)
				}
				addHour(c)
			})
			require.NoError(t, err)
			require.Equal(t, want, topic.Config.Retention.Age)
		})
	}
}

func TestALeaderChangeFailsNoChangeWithARequestID(t *testing.T) {
	withTopic(t, OldestVersion, func(t *testing.T, c *fakeCluster, _, follower *Store) {
		c.loseResponse(func() { c.elect(3) })
		topic, err := follower.UpdateTopic(t.Context(), inc(1), addHour)
		require.NoError(t, err)
		require.Equal(t, time.Hour, topic.Config.Retention.Age)
	})
}

func TestAForgottenRequestIDLeavesTheOutcomeUnknown(t *testing.T) {
	withTopic(t, OldestVersion, func(t *testing.T, c *fakeCluster, _, follower *Store) {
		c.loseResponse(func() {
			for id := range uint64(256) {
				c.append(identified{once.NewTicket(id+1, uint64(c.last())), setReplicas{inc(1), 3}})
			}
		})
		_, err := follower.SetReplicas(t.Context(), inc(1), 1)
		requireOneOutcome(t, raftlog.OutcomeUnknown, err)
		require.EqualValues(t, 3, follower.Topics()[0].Config.Replicas)
	})
}

func TestARetriedTakeoverDoesNotFenceItsSuccessor(t *testing.T) {
	withTopic(t, OldestVersion, func(t *testing.T, c *fakeCluster, _, follower *Store) {
		c.loseResponse(func() { c.append(allocateProducer{Name: "billing", Token: [16]byte{2}}) })
		_, _, err := follower.AllocateProducer(t.Context(), ProducerRequest{Name: "billing", Token: [16]byte{1}})
		require.Equal(t, &ProducerFencedError{"billing", 0, 1}, err)
	})
}

func TestARefusalOfARequestIDIsFinal(t *testing.T) {
	v := seeded(t, testGenesis(3)).atVersion(t, OldestVersion)
	c := identified{once.NewTicket(7, 1), setReplicas{inc(1), 1}}
	_, err := v.exec(t, c)
	require.ErrorIs(t, err, ErrTopicNotFound)

	v.mustApply(t, createTopic{inc(1), "orders", TopicConfig{}})
	require.ErrorIs(t, v.mustReject(t, c), errConflict)
}

func TestARequestIDKeepsTheRulesOfItsCommand(t *testing.T) {
	ticket := once.NewTicket(7, 1)
	require.True(t, essential(encodeCommand(identified{ticket, allocateProducer{Name: "billing"}})))
	require.Equal(t, changesDeparture, rulesOf(encodeCommand(identified{ticket, setDeparture{}})).effect)

	_, err := decodeCommand(encodeCommand(identified{ticket, identified{ticket, setDeparture{}}}), NewestCommand)
	require.ErrorIs(t, err, errMalformed)
}
