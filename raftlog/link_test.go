package raftlog

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func goldenPing() ping {
	return ping{busy: true, process: 1<<64 - 1, session: 1 << 40, echo: 7, sequence: 300, records: []sleepRecord{
		{kind: recordSleep, group: 2, from: 3, to: 400, periodID: 5, term: 6, index: 1 << 33},
		{kind: recordWake, group: 1 << 60, from: 8, to: 9, periodID: 10},
	}}
}

func goldenPingWithFlags() ping {
	return ping{full: true, timeout: 500 * time.Millisecond, receiver: 5, process: 1, session: 2}
}

func goldenPingWithRoom() ping { return ping{room: 1 << 20, process: 1, session: 2} }

func TestPingGolden(t *testing.T) {
	for name, want := range map[string]ping{"ping.v3": goldenPing(), "ping-flags.v3": goldenPingWithFlags(), "ping-room.v3": goldenPingWithRoom()} {
		path := filepath.Join("testdata", name)
		if *rewriteGolden {
			require.NoError(t, os.WriteFile(path, want.encode(), 0o644))
		}
		frame, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, frame, want.encode())
		got, err := decodePing(frame)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func FuzzPing(f *testing.F) {
	frame := goldenPing().encode()
	for i := range len(frame) + 1 {
		f.Add(frame[:i])
	}
	f.Add(goldenPingWithFlags().encode())
	f.Add(goldenPingWithRoom().encode())
	f.Fuzz(func(t *testing.T, frame []byte) {
		p, err := decodePing(frame)
		if err != nil {
			require.ErrorIs(t, err, errFrame)
			return
		}
		again, err := decodePing(p.encode())
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}

// Pings are lost, duplicated, reordered and replayed, and hosts restart. A record is
// delivered once and in order, or the sender's session ends.
//
// Property: R28
func TestLinkDeliversOrEndsSession(t *testing.T) {
	type side struct {
		*link
		process uint64
		sent    []ping
	}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		start := func(s *side) { s.link, s.process = &link{newID: rng.Uint64, local: rng.Uint64()}, rng.Uint64() }
		sides := [2]*side{{}, {}}
		start(sides[0])
		start(sides[1])
		queued, delivered := map[uint64]Index{}, map[uint64]Index{} // by the sender's session id
		for now := range 240 {
			from, to, faulty := sides[now%2], sides[1-now%2], now < 200
			if faulty && rng.IntN(60) == 0 {
				start(from)
			}
			from.expire(now, 10)
			if faulty && from.up() && rng.IntN(2) == 0 {
				queued[from.local]++
				from.session.unsent = append(from.session.unsent, sleepRecord{index: queued[from.local]})
			}
			p := from.nextPing(from.process, 4)
			from.sent = append(from.sent, p)
			if faulty && rng.IntN(5) == 0 {
				p = from.sent[max(0, len(from.sent)-2-rng.IntN(1<<rng.IntN(7)))]
			}
			_, records := to.receive(p, now)
			for _, r := range records {
				delivered[p.session]++
				require.Equal(t, delivered[p.session], r.index, "seed %d", seed)
			}
		}
		for _, s := range sides {
			require.True(t, s.up(), "seed %d", seed)
			require.Equal(t, queued[s.local], delivered[s.local], "seed %d", seed)
		}
	}
}

func TestSuccessionRanksDifferAndSpread(t *testing.T) {
	first := 0
	for group := GroupID(2); group < 602; group += 6 {
		ranks := []int{successionRank(group, []ReplicaID{1, 2, 3}, 2, 1), successionRank(group, []ReplicaID{3, 2, 1}, 2, 3)}
		require.ElementsMatch(t, []int{0, 1}, ranks)
		first += slices.Index(ranks, 0)
	}
	require.InDelta(t, 50, first, 15)
}

// Responses to the last heartbeat are dropped during sleep, so a leader may sleep only
// if its next quorum check will pass without them.
//
// Property: R28
func TestLeaderSleepsOnlyIfNextQuorumCheckPasses(t *testing.T) {
	allowed := 0
	for phase := range 20 {
		b := newCoreCluster(t, CoreOptions{}, 1, 2, 3)
		leader := b.elect(1).core
		b.tick(1, phase)
		b.drop = func(anyMessage) bool { return true }
		b.tick(1, 4)
		if leader.leaderMaySleep(func(ReplicaID) bool { return true }) {
			allowed++
			b.tick(1, 10)
			require.True(t, leader.isLeader(), "phase %d", phase)
		}
	}
	require.NotZero(t, allowed)
}
