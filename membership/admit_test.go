package membership

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Property: J8, J13, J17
func TestAdmit(t *testing.T) {
	newcomer := JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Addr: "z:1", Newest: 21}
	wiped := JoinRequest{Name: "c", Nonce: raftlog.Nonce{98}, Addr: "c:1", Newest: 21}
	silent := func(f *Facts) { f.Members[2].Silent = 30 * time.Second }
	for _, c := range []struct {
		name  string
		facts *Facts
		ask   JoinRequest
		tomb  *metastore.Tombstone
		asked firstRequest
		want  admission // without the reason
		why   string    // part of the reason
	}{
		{"a new node", factsOf(3, 3), newcomer, nil, firstRequest{}, admission{Verdict: verdictAdmit}, ""},
		{"an observer is admitted, too", factsOf(3, 3), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 21, Observer: true}, nil, firstRequest{}, admission{Verdict: verdictAdmit}, ""},
		{"a removed incarnation", factsOf(3, 3), newcomer, &metastore.Tombstone{Node: 9}, firstRequest{}, admission{Verdict: verdictRemoved}, "was removed"},
		{"a permanently rejected incarnation", factsOf(3, 3), newcomer, &metastore.Tombstone{Refused: true}, firstRequest{}, admission{Verdict: verdictRemoved}, "another name"},
		{"before the cluster can record it", factsOf(3, 3).with(func(f *Facts) { f.Version = 1 }), newcomer, nil, firstRequest{}, admission{Verdict: verdictWait}, "at version 1"},

		// An existing member keeps its role.
		{"a voter joins again", factsOf(3, 3), JoinRequest{Name: "b", Nonce: raftlog.Nonce{2}, Addr: "new:1", Newest: 21}, nil, firstRequest{}, admission{Verdict: verdictMember, Member: &factsOf(3, 3).Members[1]}, ""},
		{"a learner joins again", factsOf(4, 3), JoinRequest{Name: "d", Nonce: raftlog.Nonce{4}, Newest: 21}, nil, firstRequest{}, admission{Verdict: verdictMember, Member: &factsOf(4, 3).Members[3]}, ""},
		{"under another name", factsOf(3, 3), JoinRequest{Name: "x", Nonce: raftlog.Nonce{2}, Newest: 21}, nil, firstRequest{}, admission{Verdict: verdictRefused}, `"b"`},
		{"under a name that looks like a member's", factsOf(3, 3), JoinRequest{Name: "B", Nonce: raftlog.Nonce{99}, Newest: 21}, nil, firstRequest{}, admission{Verdict: verdictRefused}, "differs only in case"},

		// All nodes must have the same segment size.
		{"with other segments", factsOf(3, 3).with(func(f *Facts) { f.SegmentBytes = 8192 }), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 21, SegmentBytes: 4096}, nil, firstRequest{}, admission{Verdict: verdictOther}, "4096 bytes, but the cluster's is 8192"},
		{"with the same", factsOf(3, 3).with(func(f *Facts) { f.SegmentBytes = 8192 }), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 21, SegmentBytes: 8192}, nil, firstRequest{}, admission{Verdict: verdictAdmit}, ""},
		{"with those of the cluster", factsOf(3, 3).with(func(f *Facts) { f.SegmentBytes = 8192 }), newcomer, nil, firstRequest{}, admission{Verdict: verdictAdmit}, ""},

		// The joiner must support enough command types.
		{"less than was applied", factsOf(3, 3), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 18}, nil, firstRequest{}, admission{Verdict: verdictOlder, Need: 21}, "newer build"},
		{"as much as the oldest member, less than was applied", factsOf(3, 3).with(func(f *Facts) {
			f.NewestApplied = 16
			f.Members[1].Liveness.Newest = 14
		}), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 15}, nil, firstRequest{}, admission{Verdict: verdictOlder, Need: 16}, "newer build"},
		{"less than every member", factsOf(3, 3).with(func(f *Facts) {
			f.NewestApplied = 11
			f.Members[1].Liveness.Newest = 14
		}), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 13}, nil, firstRequest{}, admission{Verdict: verdictOlder, Need: 14}, ""},
		{"as much as the oldest member", factsOf(3, 3).with(func(f *Facts) {
			f.NewestApplied = 11
			f.Members[1].Liveness.Newest = 14
		}), JoinRequest{Name: "z", Nonce: raftlog.Nonce{99}, Newest: 14}, nil, firstRequest{}, admission{Verdict: verdictAdmit}, ""},
		{"a member of the configuration never is refused", factsOf(3, 3), JoinRequest{Name: "b", Nonce: raftlog.Nonce{2}, Newest: 1}, nil, firstRequest{}, admission{Verdict: verdictMember, Member: &factsOf(3, 3).Members[1]}, ""},

		// A node with a wiped disk is a new incarnation.
		{"the old incarnation had recent contact", factsOf(3, 3).with(func(f *Facts) { f.Members[2].Silent = 30*time.Second - 1 }), wiped, nil, firstRequest{Seen: 1000}, admission{Verdict: verdictWait}, "silent for 30s"},
		{"it is silent", factsOf(3, 3).with(silent), wiped, nil, firstRequest{Seen: 1000}, admission{Verdict: verdictReplace, Replaces: 3, Seen: 1000}, ""},
		{"under a leader of 29.9 s", factsOf(3, 3).with(silent).with(func(f *Facts) { f.LedFor = 29900 * time.Millisecond }), wiped, nil, firstRequest{Seen: 1000}, admission{Verdict: verdictWait}, "one leader"},
		{"its heartbeat is pending", factsOf(3, 3).with(silent).with(func(f *Facts) { f.Members[2].Pending = true }), wiped, nil, firstRequest{Seen: 1000}, admission{Verdict: verdictWait}, "alive"},
		{"a heartbeat after the request, not applied yet", factsOf(3, 3), wiped, nil, firstRequest{Seen: 1000, Heard: true}, admission{Verdict: verdictWait}, "alive"},
		{"a heartbeat after the request", factsOf(3, 3).with(func(f *Facts) { f.Members[2].Liveness.Stamp = 1001 }), wiped, nil, firstRequest{Seen: 1000, Heard: true}, admission{Verdict: verdictBurn, Replaces: 3, Seen: 1000}, "has since sent a heartbeat"},
		{"a heartbeat after the request, then silence", factsOf(3, 3).with(silent).with(func(f *Facts) { f.Members[2].Liveness.Stamp = 1001 }), wiped, nil, firstRequest{Seen: 1000, Heard: true}, admission{Verdict: verdictBurn, Replaces: 3, Seen: 1000}, ""},
		{"the name of the leader", factsOf(3, 3), JoinRequest{Name: "a", Nonce: raftlog.Nonce{97}, Newest: 21}, nil, firstRequest{}, admission{Verdict: verdictWait}, "alive"},
		{"wiped twice: the newest incarnation counts", factsOf(4, 3).with(silent).with(func(f *Facts) {
			f.Members[3].Name, f.Members[3].Liveness.Replaces = "c", 3
		}), wiped, nil, firstRequest{}, admission{Verdict: verdictWait}, "node 4"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := admit(c.facts, c.ask, c.tomb, c.asked)
			require.Contains(t, got.Reason, c.why)
			if c.why == "" && got.Verdict != verdictBurn {
				require.Equal(t, got.Verdict == verdictOlder, got.Reason != "")
			}
			got.Reason = ""
			if c.want.Member != nil {
				require.NotNil(t, got.Member)
				require.Equal(t, c.want.Member.Node, got.Member.Node)
				got.Member, c.want.Member = nil, nil
			}
			require.Equal(t, c.want, got)
		})
	}
}

func TestFirstMemberCannotBeTooOld(t *testing.T) {
	require.Equal(t, verdictAdmit, admit(&Facts{Version: 2}, JoinRequest{Name: "a"}, nil, firstRequest{}).Verdict)
}
