package metastore

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

// A mirror gets updates from two members, late and out of order. The members install
// snapshots and overflow their change logs. The mirror always has the state of its index.
func TestMirrorHasTheStateOfItsIndex(t *testing.T) {
	type state struct {
		topics  []Topic
		members []Member
		moves   []Move
	}
	stateOf := func(s *Store) state { return state{s.Topics(), s.Members(), s.Moves()} }
	partial := 0
	for seed := range uint64(6) {
		log, r := script(seed, 3, 80), rand.New(rand.NewPCG(seed, 3))
		members := []*machine{mustOpenMachine(t, simfs.New(seed), testGenesis(3)), mustOpenMachine(t, simfs.New(seed), testGenesis(3))}
		m := newMirror(Config{}.withDefaults())
		states, seen := map[raftlog.Index]state{}, map[raftlog.Incarnation]string{}
		var inFlight [][]byte
		for to := raftlog.Index(3); int(to) <= len(log); to += 2 {
			applyTo(t, members[0], r, log, to)
			states[to] = stateOf(&Store{machine: members[0]})
			switch r.IntN(8) {
			case 0:
				var b bytes.Buffer
				_, err := members[0].snapshot(&b)
				require.NoError(t, err)
				require.NoError(t, members[1].restore(&b))
			case 1:
				members[0].mu.changeLog.add(to, make([]change, maxChangeLog+1))
			case 2, 3, 4:
				applyTo(t, members[1], r, log, to)
			}
			since := m.s.machine.applied().Index
			if from := members[r.IntN(2)]; from.applied().Index >= max(since, 3) {
				inFlight = append(inFlight, from.changesSince(since).encode())
			}
			for len(inFlight) > 0 && r.IntN(2) == 0 {
				k := r.IntN(len(inFlight))
				u, err := decodeMirrorUpdate(inFlight[k])
				require.NoError(t, err)
				inFlight = append(inFlight[:k], inFlight[k+1:]...)
				if !u.complete && len(u.topics) > 0 {
					partial++
				}
				had, before := m.s.machine.applied().Index, m.s.Topics()
				_, changed := m.s.Watch()
				require.NoError(t, m.apply(u))
				at := m.s.machine.applied().Index
				require.Equal(t, max(had, u.index), at)
				require.Equal(t, states[at], stateOf(m.s), "seed %d, index %d", seed, at)
				if len(before) != len(states[at].topics) {
					<-changed
				}
				for _, topic := range m.s.Topics() {
					seen[topic.Incarnation] = topic.Name
				}
				for i, name := range seen { // it exists, or has a tombstone
					topic, err := m.s.TopicByIncarnation(i)
					require.NoError(t, err)
					require.Equal(t, name, topic.Name)
				}
			}
		}
		for _, member := range members {
			require.NoError(t, member.db.close())
		}
	}
	require.Greater(t, partial, 10)
}

func TestMirrorIgnoresOtherClusters(t *testing.T) {
	m := newMirror(Config{}.withDefaults())
	require.NoError(t, m.apply(goldenMirrorUpdate()))
	for _, change := range []func(*cluster){func(c *cluster) { c.ID[0]++ }, func(c *cluster) { c.Epoch++ }} {
		u := goldenMirrorUpdate()
		u.index, u.topics = u.index+1, nil
		change(&u.cluster)
		require.ErrorIs(t, m.apply(u), ErrUnavailable)
		require.Len(t, m.s.Topics(), 1)
	}
	_, _, err := m.s.Setting("a")
	require.ErrorIs(t, err, raftlog.ErrRefused)
}

func TestMirrorTombstonesAreBounded(t *testing.T) {
	m, u := newMirror(Config{}.withDefaults()), goldenMirrorUpdate()
	for i := range 5 * minTombstones {
		u.deleted = append(u.deleted, raftlog.Incarnation{1, byte(i), byte(i >> 8)})
	}
	require.NoError(t, m.apply(u))
	require.LessOrEqual(t, len(m.tombstones[0])+len(m.tombstones[1]), 2*minTombstones)
	topic, err := m.s.TopicByIncarnation(u.deleted[len(u.deleted)-minTombstones])
	require.NoError(t, err)
	require.Equal(t, TopicDeleted, topic.State)
}

func goldenMirrorRequest() mirrorRequest {
	return mirrorRequest{since: 300, atLeast: 310, linearizable: true, wait: 2 * time.Second, term: 4, leader: 11}
}

func goldenMirrorUpdate() *mirrorUpdate {
	return &mirrorUpdate{
		responder: 2, term: 4, leader: 11, index: 320, changedAt: 315, conf: raftlog.ConfState{Voters: []raftlog.ReplicaID{11}},
		summary: summary{
			cluster: cluster{raftlog.ClusterID{9}, 1, 5}, newest: 41,
			members:    []Member{{Node: 1, Name: "a", Nonce: raftlog.Nonce{1}, Replica: 11, Addr: "a:1", Zone: "z", Liveness: Liveness{Stamp: 1000, Dead: true}}},
			recoveries: []Recovery{{Epoch: 1, Plan: [16]byte{7}, Stamp: 900, Lost: []raftlog.GroupID{3}}},
		},
		complete: true,
		topics: []*Topic{{
			Name: "orders", Incarnation: inc(1), State: TopicActive, Config: TopicConfig{Partitions: 1, Replicas: 1, MaxRecordBytes: MaxRecordBytes},
			Partitions: []Partition{{Group: 2, Replicas: []Assignment{{12, 1}}}},
		}},
		deleted: []raftlog.Incarnation{inc(2)},
	}
}

func TestGoldenMirror(t *testing.T) {
	q, err := decodeMirrorRequest(goldenMirrorRequest().encode())
	require.NoError(t, err)
	require.Equal(t, goldenMirrorRequest(), q)

	u, err := decodeMirrorUpdate(goldenMirrorUpdate().encode())
	require.NoError(t, err)
	require.Equal(t, goldenMirrorUpdate(), u)

	lines := []string{hex.EncodeToString(q.encode()), hex.EncodeToString(u.encode())}
	golden(t, "mirror.v5", strings.Join(lines, "\n")+"\n")
}

func FuzzMirror(f *testing.F) {
	f.Add(goldenMirrorRequest().encode())
	f.Add(goldenMirrorUpdate().encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := decodeMirrorRequest(b); err == nil {
			require.Equal(t, b, q.encode())
		}
		if u, err := decodeMirrorUpdate(b); err == nil {
			again, err := decodeMirrorUpdate(u.encode())
			require.NoError(t, err)
			require.Equal(t, u, again)
			require.NoError(t, newMirror(Config{}.withDefaults()).apply(u))
		}
	})
}
