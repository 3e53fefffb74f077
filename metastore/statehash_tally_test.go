package metastore

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
)

func goldenHashRequest() hashRequest { return hashRequest{[16]byte{7, 8}, 2, 300, 1000} }

func goldenHashResponses() (all []hashResponse) {
	for has := hashHere; has <= newestHashStatus; has++ {
		a := hashResponse{hashRequest: goldenHashRequest(), Has: has}
		if has == hashHere {
			a.Hash = digest{9, 10}
		}
		all = append(all, a)
	}
	return all
}

func TestGoldenStateHash(t *testing.T) {
	var b strings.Builder
	q := goldenHashRequest()
	fmt.Fprintf(&b, "%x\n", q.encode())
	got, err := decodeHashRequest(q.encode())
	require.NoError(t, err)
	require.Equal(t, q, got)
	for _, a := range goldenHashResponses() {
		fmt.Fprintf(&b, "%x\n", a.encode())
		got, err := decodeHashResponse(a.encode())
		require.NoError(t, err)
		require.Equal(t, a, got)
	}
	// Changing the hash input requires a new digestVersion and cluster version. Otherwise
	// different builds would report each other as corrupt.
	d := newDigester()
	fmt.Fprintf(&b, "nothing %x\n", d.sum())
	d = newDigester()
	d.add([]byte("a"), []byte("bc"))
	d.add([]byte("ab"), nil)
	fmt.Fprintf(&b, "two rows %x\n", d.sum())
	golden(t, "statehash.v3", b.String())
	_, err = decodeHashRequest([]byte{stateHashVersion + 1})
	require.ErrorIs(t, err, errNewerFormat)
	_, err = decodeHashResponse(append(q.encode(), byte(newestHashStatus)+1))
	require.Error(t, err)
}

// Property: S11
func FuzzStateHash(f *testing.F) {
	f.Add(goldenHashRequest().encode())
	for _, a := range goldenHashResponses() {
		f.Add(a.encode())
	}
	f.Add(encodeDiverged(&StateDivergedError{Index: 3, Own: digest{1}, Agreed: digest{2}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := decodeHashRequest(b); err == nil {
			require.Equal(t, b, q.encode())
		}
		if a, err := decodeHashResponse(b); err == nil {
			require.Equal(t, b, a.encode())
		}
		if e, err := decodeDiverged(b); err == nil {
			require.Equal(t, b, encodeDiverged(e))
		}
	})
}

// The hash does not depend on batching, slicing or storage layout, and every change to the
// state affects it.
func TestStateHashInput(t *testing.T) {
	m := mustOpenMachine(t, simfs.New(1), testGenesis(3))
	defer func() { require.NoError(t, m.db.close()) }()
	hash := func() (sum digest, slices int) {
		src, err := m.source()
		require.NoError(t, err)
		defer func() { require.NoError(t, src.close()) }()
		sum, err = digestOf(m.db, snapshotOf(src), src.generation, func(int) error { slices++; return nil })
		require.NoError(t, err)
		return sum, slices
	}
	seen := map[digest]string{}
	note := func(what string) {
		sum, _ := hash()
		again, _ := hash()
		require.Equal(t, sum, again)
		require.Empty(t, seen[sum], what)
		seen[sum] = what
	}
	note("genesis")
	entries := []raftlog.Entry{
		{Index: 2, Term: 3, Data: encodeCommand(createTopic{inc(1), "orders", TopicConfig{Partitions: 4}})},
		{Index: 3, Term: 3},
		{Index: 4, Term: 3, Data: encodeCommand(createTopic{inc(1), "orders", TopicConfig{Partitions: 4}})}, // a duplicate
		{Index: 5, Term: 3, Kind: 2, Conf: &raftlog.ConfState{Voters: []raftlog.ReplicaID{11}}},
	}
	for _, e := range entries {
		require.NoError(t, m.Apply([]raftlog.Entry{e}, make([]raftlog.Result, 1)))
		note(fmt.Sprint("entry ", e.Index))
	}
	for i := range 40 {
		e := raftlog.Entry{Index: raftlog.Index(6 + i), Term: 3, Data: encodeCommand(setSetting{fmt.Sprint("key", i), strings.Repeat("v", 60<<10)})}
		require.NoError(t, m.Apply([]raftlog.Entry{e}, make([]raftlog.Result, 1)))
	}
	note("settings")
	sum, cuts := hash()
	require.Greater(t, cuts, 5)
	require.NoError(t, m.db.run(func() error {
		d := newDigester() // in one piece
		require.NoError(t, dump(m.db.newest(), func(key, value []byte) error { d.add(key, value); return nil }))
		require.Equal(t, sum, d.sum())
		return nil
	}))
	// Node-local keys are not hashed.
	require.NoError(t, m.db.run(func() error { return m.db.setMark(mark{9, 9}) }))
	again, _ := hash()
	require.Equal(t, sum, again)
	// The boundary between key and value is hashed.
	a, b := newDigester(), newDigester()
	a.add([]byte("ab"), []byte("c"))
	b.add([]byte("a"), []byte("bc"))
	require.NotEqual(t, a.sum(), b.sum())
	// Hashing can be aborted.
	src, err := m.source()
	require.NoError(t, err)
	_, err = digestOf(m.db, snapshotOf(src), src.generation, func(int) error { return errHashAbandoned })
	require.ErrorIs(t, err, errHashAbandoned)
	require.NoError(t, src.close())
}

// For all responses of three to five voters, joint or not, a hash is agreed exactly if a
// majority has it.
//
// Property: X5
func TestHashTally(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	outcomes := map[StateHashOutcome]int{}
	for range 20_000 {
		conf := raftlog.ConfState{}
		for v := range 1 + r.IntN(5) {
			conf.Voters = append(conf.Voters, raftlog.ReplicaID(1+v))
		}
		if r.IntN(2) == 0 {
			for v := range 1 + r.IntN(5) {
				conf.VotersOutgoing = append(conf.VotersOutgoing, raftlog.ReplicaID(3+v))
			}
		}
		q := hashRequest{[16]byte{1}, 2, 0, 9}
		tally := newHashTally(q, conf)
		has := map[raftlog.ReplicaID]byte{}
		for _, v := range append(tally.voters(), 77) {
			a := hashResponse{q.to(v), hashHere, digest{byte(1 + r.IntN(3)/2)}}
			counts := true
			switch r.IntN(12) {
			case 0:
				a.Nonce, counts = [16]byte{2}, false
			case 1:
				a.Epoch, counts = 1, false
			case 2:
				a.Replica, counts = 88, false
			case 3:
				a.Index, counts = 8, false
			case 4:
				a.Has, counts = hashNone+hashStatus(r.IntN(4)), false
			case 5:
				tally.recordFailure(v, "away")
				continue
			}
			last := tally.record(v, a)
			require.Equal(t, a.Has != hashPending, last)
			if counts {
				has[v] = a.Hash[0]
				other := a
				other.Hash = digest{7}
				tally.record(v, other) // only the first response counts
			}
		}
		majority := func(of []raftlog.ReplicaID, sum byte) bool {
			n := 0
			for _, v := range of {
				if has[v] == sum {
					n++
				}
			}
			return 2*n > len(of)
		}
		var want digest
		for _, sum := range []byte{1, 2} {
			if majority(conf.Voters, sum) && (len(conf.VotersOutgoing) == 0 || majority(conf.VotersOutgoing, sum)) {
				want = digest{sum}
			}
		}
		sum, who, ok := tally.agreed()
		require.Equal(t, want != digest{}, ok)
		require.Equal(t, want, sum)
		for _, v := range who {
			require.Equal(t, sum[0], has[v])
		}
		if ok {
			require.True(t, slices.IsSorted(who))
			require.NoError(t, stateAgreed{9, q.Nonce, sum, who}.check())
			require.True(t, majorityOf(who, conf))
			require.False(t, majorityOf(who[:len(who)/2], raftlog.ConfState{Voters: who}))
		}
		outcomes[tally.outcome()]++
	}
	for _, o := range []StateHashOutcome{StateHashAgreed, StateHashSplit, StateHashNoMajority} {
		require.Greater(t, outcomes[o], 500, "%v", o)
	}
}

// newHashingFakes returns a fake cluster at version 3 whose nodes apply entries only on demand.
func newHashingFakes(t *testing.T, n int) *fakeCluster {
	c := newFakeCluster(t, n)
	c.startAll()
	for _, n := range c.nodes {
		<-n.store.CaughtUp() // until then the gate calls ReadIndex, which makes a fake apply everything
	}
	c.append(setVersion{3})
	c.catchUpAll(t)
	return c
}

// awaitSum waits for a store's hash.
func (n *fakeNode) awaitSum(t *testing.T, index raftlog.Index, nonce [16]byte) digest {
	t.Helper()
	c, has := n.store.awaitHash(t.Context(), hashRequest{Nonce: nonce, Index: index})
	require.Equal(t, hashHere, has)
	return c.sum
}

// The state is hashed at exactly the command's index, wherever that is in a batch and even if
// the command is rejected.
//
// Property: X5
func TestTheStateOfExactlyOneIndexIsHashed(t *testing.T) {
	c := newHashingFakes(t, 3)
	for n := range 3 {
		nonce := [16]byte{byte(1 + n)}
		c.append(setSetting{"before", fmt.Sprint(n)}, hashState{nonce}, setSetting{"behind", fmt.Sprint(n)}, noop{})
		index := c.last() - 2
		var sums []digest
		for id := raftlog.NodeID(1); id <= 3; id++ {
			node := c.nodes[id]
			if int(id) == 1+n { // one entry at a time
				for at := node.applied + 1; at <= c.last(); at++ {
					require.NoError(t, node.catchUp(at))
				}
			}
			require.NoError(t, node.catchUp())
			sums = append(sums, node.awaitSum(t, index, nonce))
			require.Equal(t, index, func() raftlog.Index { c, _ := node.store.hashes.find(index, nonce); return c.at.Index }())
		}
		require.Equal(t, sums[0], sums[1])
		require.Equal(t, sums[0], sums[2])
		c.append(stateAgreed{index, nonce, sums[0], []raftlog.ReplicaID{11, 13}})
		c.catchUpAll(t)
		for _, node := range c.nodes {
			require.NoError(t, node.store.Failed())
			require.Equal(t, index, node.store.StateHashStats().AgreedIndex)
		}
	}
	// A state with a lower cluster version rejects the command but is still hashed.
	c.nodes[2].corrupt(t, func(x *tx) {
		k := x.cluster()
		k.Version = 2
		x.put([]byte{tableCluster}, k.encode())
	})
	nonce := [16]byte{9}
	c.append(hashState{nonce})
	c.catchUpAll(t)
	index := c.last()
	sum := c.nodes[1].awaitSum(t, index, nonce)
	require.NotEqual(t, sum, c.nodes[2].awaitSum(t, index, nonce))
	c.append(stateAgreed{index, nonce, sum, []raftlog.ReplicaID{11, 13}})
	require.NoError(t, c.nodes[1].catchUp())
	err := c.nodes[2].catchUp()
	require.ErrorIs(t, err, ErrStateDiverged)
	requireOneOutcome(t, raftlog.OutcomeRefused, err)
	require.NoError(t, c.nodes[3].catchUp())
	require.ErrorIs(t, c.nodes[2].store.Failed(), ErrStateDiverged)
}

// An agreement without a majority, or for another round, stops no replica.
//
// Property: X5
func TestWhichAgreementsCount(t *testing.T) {
	c := newHashingFakes(t, 3)
	nonce := [16]byte{1}
	bad := digest{66}
	for what, a := range map[string]stateAgreed{
		"too few":            {0, nonce, bad, []raftlog.ReplicaID{11}},
		"who is no voter":    {0, nonce, bad, []raftlog.ReplicaID{11, 14, 15}},
		"of another command": {0, [16]byte{2}, bad, []raftlog.ReplicaID{11, 12}},
		"of another index":   {2, nonce, bad, []raftlog.ReplicaID{11, 12}},
	} {
		c.append(hashState{nonce})
		c.catchUpAll(t)
		if a.Index == 0 {
			a.Index = c.last()
		}
		for _, n := range c.nodes {
			n.awaitSum(t, c.last(), nonce)
		}
		c.append(a)
		for _, n := range c.nodes {
			require.NoError(t, n.catchUp(), what)
			require.Zero(t, n.store.StateHashStats().AgreedIndex)
			require.NoError(t, n.store.Failed())
		}
	}
	// A joint configuration needs both majorities.
	c.reconfigure(t, raftlog.ConfState{Voters: []raftlog.ReplicaID{11, 12, 13}, VotersOutgoing: []raftlog.ReplicaID{13, 14, 15}})
	c.append(hashState{nonce})
	c.catchUpAll(t)
	index := c.last()
	sum := c.nodes[1].awaitSum(t, index, nonce)
	c.append(stateAgreed{index, nonce, sum, []raftlog.ReplicaID{11, 12, 13}})
	c.catchUpAll(t)
	require.Zero(t, c.nodes[1].store.StateHashStats().AgreedIndex)
	c.append(hashState{nonce})
	c.catchUpAll(t)
	index = c.last()
	sum = c.nodes[1].awaitSum(t, index, nonce)
	c.append(stateAgreed{index, nonce, sum, []raftlog.ReplicaID{11, 12, 13, 15}})
	c.catchUpAll(t)
	require.Equal(t, index, c.nodes[1].store.StateHashStats().AgreedIndex)
	for _, wrong := range []stateAgreed{{}, {9, nonce, sum, nil}, {9, nonce, sum, []raftlog.ReplicaID{2, 1}}, {9, nonce, sum, []raftlog.ReplicaID{1, 1}}, {9, [16]byte{}, sum, []raftlog.ReplicaID{1}}, {1, nonce, sum, []raftlog.ReplicaID{1}}} {
		require.Error(t, wrong.check())
	}
	require.Error(t, hashState{}.check())
}

// A restarted node has no hashes, so it does not vote and is stopped only by the next round.
// The number of pinned states is bounded, and all are released.
//
// Property: X5
func TestHashesAreLostOnRestart(t *testing.T) {
	c := newFakeCluster(t, 3)
	fs := simfs.New(3)
	c.start(1, simfs.New(1))
	c.start(2, simfs.New(2))
	c.start(3, fs)
	c.elect(1)
	c.append(setVersion{3}, hashState{[16]byte{1}})
	c.catchUpAll(t)
	index := c.last()
	sum := c.nodes[1].awaitSum(t, index, [16]byte{1})
	ask := func(q hashRequest) hashResponse {
		b, err := c.nodes[3].store.HandleCall(t.Context(), 1, MethodStateHash, q.encode())
		require.NoError(t, err)
		a, err := decodeHashResponse(b)
		require.NoError(t, err)
		return a
	}
	q := hashRequest{[16]byte{1}, 0, 13, index}
	require.Equal(t, hashResponse{q, hashHere, sum}, ask(q))
	require.Equal(t, hashOther, ask(q.to(12)).Has)
	require.Equal(t, hashEpoch, ask(hashRequest{q.Nonce, 1, 13, index}).Has)
	require.Equal(t, hashNone, ask(hashRequest{[16]byte{5}, 0, 13, index}).Has)

	require.NoError(t, c.nodes[3].store.Close())
	n := c.start(3, fs)
	require.Equal(t, hashNone, ask(q).Has)
	n.corrupt(t, func(x *tx) { x.put([]byte{tableCounter, byte(counterGroup)}, appendUint(nil, 70)) })
	c.append(stateAgreed{index, q.Nonce, sum, []raftlog.ReplicaID{11, 12}})
	c.catchUpAll(t)
	require.NoError(t, n.store.Failed(), "it has nothing to compare")
	require.Zero(t, n.store.StateHashStats().AgreedIndex)
	for i := range 9 {
		c.append(hashState{[16]byte{byte(2 + i)}})
		c.catchUpAll(t)
		for _, n := range c.nodes {
			require.LessOrEqual(t, n.held(), 2+maxCandidates, "the agreed one, and one that was dropped while it is hashed")
		}
	}
	index = c.last()
	for _, n := range c.nodes {
		n.awaitSum(t, index, [16]byte{10})
	}
	sum = c.nodes[1].awaitSum(t, index, [16]byte{10})
	<-n.store.CaughtUp() // the gate also applies entries
	c.append(stateAgreed{index, [16]byte{10}, sum, []raftlog.ReplicaID{11, 12}})
	for id, n := range c.nodes {
		err := n.catchUp()
		require.Equal(t, id == 3, errors.Is(err, ErrStateDiverged), "%v: %v", id, err)
	}
	require.NoError(t, c.nodes[3].store.Close())
	delete(c.nodes, 3)
	db, err := openDatabase(t.Context(), fs, "db", zap.NewNop(), nil)
	require.NoError(t, err)
	var e *StateDivergedError
	require.ErrorAs(t, db.checkNotDiverged(), &e)
	require.Equal(t, index, e.Index)
	require.EqualValues(t, sum, e.Agreed)
	require.NoError(t, db.close())
	_, err = decodeDiverged([]byte{1})
	require.Error(t, err)
}

// An installed snapshot stays pinned until its agreement is applied. The node can then serve
// it, or stops if the hash differs.
//
// Property: X5
func TestInstalledSnapshotIsCheckedAgainstTheLog(t *testing.T) {
	for _, spoiled := range []bool{false, true} {
		c := newHashingFakes(t, 3)
		nonce := [16]byte{1}
		c.append(hashState{nonce})
		c.catchUpAll(t)
		index, got := c.last(), c.nodes[3]
		sum := c.nodes[1].awaitSum(t, index, nonce)
		if spoiled {
			got.corrupt(t, func(x *tx) { x.put(keyString(tableSetting, "key"), []byte("value")) })
		}
		src, err := got.store.machine.source()
		require.NoError(t, err)
		has, err := digestOf(src.db, snapshotOf(src), src.generation, func(int) error { return nil })
		require.NoError(t, err)
		require.NoError(t, src.close())
		got.store.hashes.reset(got.store.machine.applied(), &has) // as install does
		require.Zero(t, got.store.StateHashStats().AgreedIndex, "only the sender has vouched for it")
		_, err = got.store.hashes.acquire(t.Context(), snapshotRequest{replica: 11})
		require.ErrorContains(t, err, "no majority")
		c.append(stateAgreed{index, nonce, sum, []raftlog.ReplicaID{11, 12}})
		err = got.catchUp()
		if spoiled {
			require.ErrorIs(t, err, ErrStateDiverged)
			_, err = got.store.hashes.acquire(t.Context(), snapshotRequest{replica: 11})
			require.ErrorContains(t, err, "the sender's metadata failed")
			continue
		}
		require.NoError(t, err)
		h, err := got.store.hashes.acquire(t.Context(), snapshotRequest{replica: 11})
		require.NoError(t, err)
		require.Equal(t, index, h.at.Index)
		require.Equal(t, sum, *h.hash)
		got.store.sources.release(h)
	}
}

// A snapshot must match the agreed hash. It may lack one only if neither it nor the local state
// is at version 3.
//
// Property: X5
func TestSnapshotHashIsVerified(t *testing.T) {
	for _, version := range []uint64{1, 2, 3} {
		from := mustOpenMachine(t, simfs.New(1), testGenesis(3))
		to := mustOpenMachine(t, simfs.New(2), testGenesis(3))
		e := raftlog.Entry{Index: 2, Term: 3, Data: encodeCommand(setVersion{version})}
		require.NoError(t, from.Apply([]raftlog.Entry{e}, make([]raftlog.Result, 1)))
		src, err := from.source()
		require.NoError(t, err)
		sum, err := digestOf(src.db, snapshotOf(src), src.generation, func(int) error { return nil })
		require.NoError(t, err)
		var b bytes.Buffer
		require.NoError(t, src.write(&chunkWriter{w: &b}, nil, func(int) error { return nil }))
		require.NoError(t, src.close())
		st, err := to.stage()
		require.NoError(t, err)
		require.NoError(t, st.receive(&chunkReader{r: &b}))
		c, err := st.check()
		require.NoError(t, err)
		st.hash = &sum
		require.NoError(t, st.checkHash(c, true))
		st.hash = &digest{1}
		require.ErrorIs(t, st.checkHash(c, true), errHashMismatch)
		st.hash = nil
		require.Equal(t, version == 3, errors.Is(st.checkHash(c, false), errUnagreed), version)
		require.ErrorIs(t, st.checkHash(c, true), errUnagreed)
		require.ErrorIs(t, errUnagreed, raftlog.ErrRetry)
		require.NoError(t, from.db.close())
		require.NoError(t, to.db.close())
	}
	same, other := digest{1}, digest{2}
	for _, c := range []struct {
		proposeResponse, begun *digest
		want                   bool
	}{{nil, nil, true}, {&same, &digest{1}, true}, {&same, &other, false}, {&same, nil, false}, {nil, &same, false}} {
		require.Equal(t, c.want, snapshotResponse{hash: c.proposeResponse}.matchesHash(c.begun))
	}
}

func (n *fakeNode) held() int { return Held(n.store) }

// Only the leader proposes hash commands, and only from version 3.
func TestOnlyTheLeaderProposesHashes(t *testing.T) {
	c := newFakeCluster(t, 1)
	c.startAll()
	s := c.nodes[1].store
	for _, cmd := range []command{hashState{[16]byte{1}}, stateAgreed{3, [16]byte{1}, digest{}, []raftlog.ReplicaID{11}}} {
		require.Equal(t, &ClusterVersionError{Needs: 3, Has: 1}, s.allowed(cmd))
	}
	require.False(t, s.agreesOnStates())
	require.NoError(t, s.SetVersion(t.Context(), 3))
	require.True(t, s.agreesOnStates())
	for _, cmd := range []command{hashState{[16]byte{1}}, stateAgreed{3, [16]byte{1}, digest{}, []raftlog.ReplicaID{11}}} {
		last := c.last()
		b, err := s.HandleCall(t.Context(), 2, MethodPropose, encodeCommand(cmd))
		require.NoError(t, err)
		require.ErrorContains(t, decodeResponse(b).err, "only the leader")
		require.ErrorIs(t, decodeResponse(b).err, raftlog.ErrRefused)
		require.Equal(t, last, c.last())
	}
	require.Equal(t, uint64(3), Calls()[MethodStateHash])
	var unsupported *UnsupportedError
	_, err := s.HandleCall(t.Context(), 2, MethodStateHash, []byte{stateHashVersion + 1})
	require.ErrorAs(t, err, &unsupported)
	_, err = s.HandleCall(t.Context(), 2, MethodStateHash, bytes.Repeat([]byte{1}, 3))
	require.ErrorIs(t, err, raftlog.ErrRefused)
}
