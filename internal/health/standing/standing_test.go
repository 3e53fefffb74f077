package standing

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

func TestStandingFollowsFromAges(t *testing.T) {
	members := []metastore.Member{{Node: 1}, {Node: 2, Liveness: metastore.Liveness{Disposable: true}}}
	onProbation := Standing{Managed: true, Probation: true}
	recent := Standing{Managed: true, Probation: true, Recent: true}

	for name, c := range map[string]struct {
		other, own time.Duration
		want       Standing
	}{
		"founders":    {3 * time.Second, time.Second, onProbation},
		"a newcomer":  {time.Minute, time.Second, recent},
		"half as old": {2 * time.Minute, time.Minute, onProbation},
		"established": {100 * time.Hour, Probation, Standing{Managed: true}},
	} {
		all := Of(members, map[raftlog.NodeID]Facts{1: {Age: c.other}, 2: {Age: c.own}})
		require.Equal(t, c.want, all[2], name)
		require.Zero(t, all[1], name)
	}

	recent.Unknown = true
	require.Equal(t, recent, Of(members, nil)[2])
}

func TestAgeStartsAgainAfterASilence(t *testing.T) {
	now := time.Unix(1, 0)
	u := NewUptime(now)
	ageAfter := func(d time.Duration, self metastore.Liveness) time.Duration {
		now = now.Add(d)
		u = u.Observe(self, now)
		return u.Age(now).Round(time.Second)
	}

	require.Equal(t, 20*time.Second, ageAfter(20*time.Second, metastore.Liveness{Stamp: 1}))
	require.Equal(t, 40*time.Second, ageAfter(20*time.Second, metastore.Liveness{Stamp: 1}))
	require.Zero(t, ageAfter(20*time.Second, metastore.Liveness{Stamp: 2}), "it never saw the mark")
	require.Zero(t, ageAfter(time.Second, metastore.Liveness{Stamp: 3, Dead: true}))
	require.Equal(t, time.Second, ageAfter(time.Second, metastore.Liveness{Stamp: 4}))
}

func TestEachLossDelaysANodeForLonger(t *testing.T) {
	losses := Losses{}
	now := time.Unix(1, 0)

	var delays []int
	for node := range raftlog.NodeID(6) { // it comes back as a new member each time
		losses.Observe([]metastore.Member{{Node: node, Name: "a"}}, []raftlog.NodeID{node}, now)

		minutes := 0
		for ; losses.Observe([]metastore.Member{{Node: node + 1, Name: "a"}}, nil, now) != nil; minutes++ {
			now = now.Add(time.Minute)
		}
		delays = append(delays, minutes)
	}
	require.Equal(t, []int{0, 5, 10, 20, 30, 30}, delays)

	losses.Observe(nil, nil, now.Add(forgetAfter))
	require.Empty(t, losses)
}

func TestPreferredPartitionsHaveALiveMajority(t *testing.T) {
	var topic metastore.Topic
	for _, nodes := range [][]raftlog.NodeID{{1, 2, 3}, {2, 3, 4}, {1, 4}} {
		var p metastore.Partition
		for _, node := range nodes {
			p.Replicas = append(p.Replicas, metastore.Assignment{Node: node})
		}
		topic.Partitions = append(topic.Partitions, p)
	}

	for name, c := range map[string]struct {
		dead []raftlog.NodeID
		want []uint32
	}{
		"all are alive":       {},
		"minorities are dead": {dead: []raftlog.NodeID{2}},
		"a half is dead":      {dead: []raftlog.NodeID{1}, want: []uint32{0, 1}},
		"majorities are dead": {dead: []raftlog.NodeID{2, 3}, want: []uint32{2}},
		"no partition works":  {dead: []raftlog.NodeID{1, 2, 3}},
	} {
		members := []metastore.Member{{Node: 1}, {Node: 2}, {Node: 3}, {Node: 4}}
		for _, node := range c.dead {
			members[node-1].Liveness.Dead = true
		}
		require.Equal(t, c.want, Preferred(members, &topic), name)
	}
}
