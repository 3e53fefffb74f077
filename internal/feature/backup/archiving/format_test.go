package archiving

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

func samples() [][]byte {
	p := ext.Partition{Incarnation: storage.Incarnation{7}, Index: 300}
	s := State{
		revision: 9, Every: 10 * time.Second, MaxHold: time.Hour, Writer: 2, Claim: 1 << 60, Verified: 1_700_000_000_000, Released: true,
		History: "h", Parent: "p", Epoch: 1, Number: 300, Last: ID{1}, Pending: []ID{{2}, {3}}, BaseTime: 1_600_000_000_000, BaseBytes: 4, NewBytes: 5,
		Lost: 6, Breaks: 7, BreakTime: 1_650_000_000_000, Break: "b", Failure: "f", Upkeep: "u", Paused: 8 * time.Millisecond,
	}
	return [][]byte{
		s.encode(), Offsets{p: 5}.append(newRequest(opAdvance)), appendPartitions(newRequest(opSurvey), []ext.Partition{p}), newRequest(opFlush),
		Ticket{Claim: 3}.append(newRequest(opPing)), Ticket{3, 4, true}.append(newRequest(opAwait)),
		appendViews(nil, []view{{1, Entry{2, 300}, []storage.ReplicaID{1, 2}}, {}}),
	}
}

// samples7 need cluster version 7.
func samples7() [][]byte {
	s := State{revision: 1, Every: time.Second, History: "h", Exclude: []string{"cache", "tmp-*"}}
	return [][]byte{s.encode(), Save{Topic: storage.Incarnation{7}, Deletes: true}.Encode()}
}

func TestGoldenFormatsOfVersion7(t *testing.T) {
	want, err := os.ReadFile("testdata/formats-v2.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n%x\n", samples7()[0], samples7()[1]), "a changed format needs a new version")
	s, err := decodeState(samples7()[0])
	require.NoError(t, err)
	require.EqualValues(t, []string{"cache", "tmp-*"}, s.Exclude)
	save, ok := DecodeSave(samples7()[1])
	require.True(t, ok)
	require.Equal(t, Save{Topic: storage.Incarnation{7}, Deletes: true}, save)
}

func TestGoldenFormats(t *testing.T) {
	var got strings.Builder
	for _, b := range samples() {
		fmt.Fprintf(&got, "%x\n", b)
	}
	want, err := os.ReadFile("testdata/formats-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), got.String(), "a changed format needs a new version")
	s, err := decodeState(samples()[0])
	require.NoError(t, err)
	require.Equal(t, samples()[0], s.encode())
}

func FuzzFormats(f *testing.F) {
	for _, b := range append(samples(), samples7()...) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, err := decodeState(data); err == nil {
			again, err := decodeState(s.encode())
			require.NoError(t, err)
			require.Equal(t, s, again)
		}
		if r, err := decodeRequest(data); err == nil && r.op == opAdvance {
			again, err := decodeRequest(r.offsets.append(newRequest(opAdvance)))
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
		if views, err := decodeViews(data); err == nil {
			again, err := decodeViews(appendViews(nil, views))
			require.NoError(t, err)
			require.Equal(t, views, again)
		}
	})
}

func TestSurveyNeedsAMajorityInTheLeadersTerm(t *testing.T) {
	leader := view{1, Entry{2, 9}, []storage.ReplicaID{1, 2, 3}}
	follower := func(id storage.ReplicaID, term storage.Term, applied storage.Index) view {
		return view{replica: id, Entry: Entry{term, applied}}
	}
	for name, c := range map[string]struct {
		views []view
		want  bool
	}{
		"all agree":                    {[]view{follower(2, 2, 9), leader, follower(3, 2, 9)}, true},
		"one is down, one lags":        {[]view{leader, follower(2, 2, 7)}, true},
		"the leader alone":             {[]view{leader, {}, {}}, false},
		"no leader":                    {[]view{follower(2, 2, 9), follower(3, 2, 9)}, false},
		"an election has begun":        {[]view{leader, follower(2, 2, 9), follower(3, 3, 9)}, false},
		"a follower is ahead":          {[]view{leader, follower(2, 2, 10)}, false},
		"a follower of an older term":  {[]view{leader, follower(2, 1, 9)}, false},
		"a learner makes no majority":  {[]view{leader, follower(4, 2, 9)}, false},
		"a single voter is a majority": {[]view{{1, leader.Entry, []storage.ReplicaID{1}}}, true},
	} {
		e, ok := committed(c.views)
		require.Equal(t, c.want, ok, name)
		require.True(t, !ok || e == leader.Entry, name)
	}
}
