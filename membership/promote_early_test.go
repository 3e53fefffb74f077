package membership

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Property: J10, J11
func TestEarlyVotesLeaveAtLeastThreeVoters(t *testing.T) {
	unchanged := func(*Facts, *Known) {}
	for name, c := range map[string]struct {
		members, voters int
		change          func(f *Facts, last *Known)
		want            string // the names of the promoted learners
	}{
		"one voter and two learners":   {3, 1, unchanged, "bc"},
		"one voter and three learners": {4, 1, unchanged, "bc"},
		"two voters and a learner":     {3, 2, unchanged, "c"},
		"a second voter":               {2, 1, unchanged, ""},
		"a fourth voter":               {5, 3, unchanged, "d"},
		"a sixth voter":                {6, 5, unchanged, ""},

		"one has not asked":        {3, 1, func(_ *Facts, k *Known) { k.asksEarly = false }, ""},
		"one was not reached":      {3, 1, func(_ *Facts, k *Known) { k.reached = false }, ""},
		"one is behind":            {3, 1, func(_ *Facts, k *Known) { k.CaughtUp = false }, ""},
		"one is an observer":       {3, 1, func(_ *Facts, k *Known) { k.Liveness.Observer = true }, ""},
		"one is disposable":        {3, 1, func(_ *Facts, k *Known) { k.Liveness.Disposable = true }, ""},
		"it replaces a voter":      {3, 2, func(_ *Facts, k *Known) { k.Liveness.Replaces = 2 }, ""},
		"a voter drains":           {3, 2, func(f *Facts, _ *Known) { f.Members[1].Liveness.Departure = metastore.Drains }, ""},
		"a voter is dead":          {3, 2, func(f *Facts, _ *Known) { dead(&f.Members[1]) }, ""},
		"a voter is silent":        {4, 3, func(f *Facts, _ *Known) { f.Members[1].Idle = 2 * time.Second }, ""},
		"another change runs":      {3, 1, func(f *Facts, _ *Known) { f.Changing = true }, ""},
		"two voters are the limit": {3, 1, func(f *Facts, _ *Known) { f.Rules.MaxVoters = 2 }, ""},
		"an older cluster version": {3, 1, func(f *Facts, _ *Known) { f.Version-- }, ""},
	} {
		f := factsOf(c.members, c.voters)
		f.LedFor = time.Millisecond
		f.Version = since.EarlyVotes
		for i := range f.Members {
			f.Members[i].reached = true
			f.Members[i].asksEarly = true
		}
		c.change(f, &f.Members[c.members-1])

		got := ""
		for _, k := range earlyVotes(f) {
			got += k.Name
		}
		require.Equal(t, c.want, got, name)
	}
}

func TestAnEarlyRequestExpires(t *testing.T) {
	state := newLeaderState(1)
	require.False(t, state.asksEarly(2, 0))

	state.earlyRequests[2] = time.Second
	require.True(t, state.asksEarly(2, time.Second+earlyRequestLasts))
	require.False(t, state.asksEarly(2, time.Second+earlyRequestLasts+1))
}

func TestALearnerAsksEarlyForAMomentAfterEachJoin(t *testing.T) {
	conf := func(learners ...raftlog.ReplicaID) raftlog.ConfState {
		return raftlog.ConfState{Voters: []raftlog.ReplicaID{1}, Learners: learners}
	}
	var e earlyRequests
	now := time.Now()

	require.False(t, e.due(conf(2), 2, now), "it would be the second voter")
	now = now.Add(time.Minute)
	require.True(t, e.due(conf(2, 3), 2, now))
	now = now.Add(earlyFor)
	require.False(t, e.due(conf(2, 3), 2, now), "the other learner may never ask")
	require.True(t, e.due(conf(2, 3, 4), 2, now))
	require.False(t, e.due(conf(2, 3, 4), 1, now), "it is a voter")
	require.False(t, e.due(raftlog.ConfState{Voters: []raftlog.ReplicaID{2, 3, 4}, Learners: []raftlog.ReplicaID{1}}, 1, now), "it was demoted")
}
