package kafka

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/topic/internal/machine/groupstate"
)

func TestALoneMemberBeginsAtOnceAndCanCommitWhileOthersGather(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.coordinator(0) // creates the topic of the groups
		first := &consumer{client: f.dial(0)}
		first.invite()

		began := time.Now()
		form(t, first)
		require.Less(t, time.Since(began), 50*time.Millisecond)

		second := &consumer{client: f.dial(0)}
		second.invite()
		second.send(second.joinRequest())
		time.Sleep(100 * time.Millisecond)
		require.Equal(t, errRebalanceInProgress, first.heartbeat())
		require.Zero(t, first.commit(7), "or the next owner would repeat its records")

		resp := first.join(first.joinRequest())
		require.Len(t, resp.Members, 2)
		require.EqualValues(t, 7, f.group(0).Partitions[0].Offset)
	})
}

// startGroup lets members arrive at a fixed interval. They sync at once, and rejoin as soon as a rebalance begins,
// which causes the most generations. It returns how many there were, and when the last began.
func startGroup(t *testing.T, members int, interval time.Duration) (generations int32, last time.Duration) {
	var g membership
	start := time.Unix(0, 0)
	join := func(at time.Time, id string, known bool) {
		require.Zero(t, g.join(at, &member{
			known: known,
			join:  make(chan kmsg.JoinGroupResponse, 1),
			Client: groupstate.Client{
				ID:               id,
				SessionTimeout:   time.Minute,
				RebalanceTimeout: 10 * time.Second,
				Protocols:        []groupstate.Protocol{{Name: "range"}},
			},
		}, consumerProtocolType))
	}

	for elapsed := time.Duration(0); elapsed < time.Duration(members)*interval+time.Second; elapsed += time.Millisecond {
		at := start.Add(elapsed)
		if n := len(g.members); n < members && elapsed >= time.Duration(n)*interval {
			join(at, fmt.Sprint(n), false)
		}

		for _, m := range g.members {
			switch {
			case g.phase == joining && m.join == nil:
				join(at, m.ID, true)
			case g.phase != joining && !m.synced:
				g.sync(at, &kmsg.SyncGroupRequest{MemberID: m.ID, Generation: g.generation}, make(chan kmsg.SyncGroupResponse, 1))
			}
		}

		g.saved(g.unsaved)
		g.tick(at)
		if g.generation > generations {
			generations = g.generation
			last = elapsed
		}
	}

	require.Len(t, g.members, members)
	require.Equal(t, stable, g.phase)
	return generations, last
}

func TestMembersThatStartTogetherCauseOneRebalanceAtMost(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name        string
		members     int
		interval    time.Duration
		generations int32
		last        time.Duration
	}{
		{"alone", 1, 0, 1, firstDelay},
		{"before the first has begun", 20, 5 * ms, 1, 19*5*ms + gatherDelay},
		{"after the first has begun", 20, 20 * ms, 2, 19*20*ms + gatherDelay},
		{"slowly", 20, 450 * ms, 2, 19*450*ms + gatherDelay},
		{"not together, so nobody waits", 3, time.Second, 3, 2 * time.Second},
		{"for longer than the rebalance timeout", 27, 400 * ms, 2, 400*ms + 10*time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			generations, last := startGroup(t, c.members, c.interval)
			require.Equal(t, c.generations, generations)
			require.Equal(t, c.last, last)
		})
	}
}
