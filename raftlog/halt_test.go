package raftlog

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// The follower is in term 3. It has committed entry 3 of term 3 and holds entry 4.
func TestHistoryChecks(t *testing.T) {
	heartbeat := func(term, commit uint64) *pb.Message {
		return &pb.Message{Type: pb.MsgHeartbeat.Enum(), Term: &term, Commit: &commit}
	}
	app := func(term, index, logTerm uint64, terms ...uint64) *pb.Message {
		m := &pb.Message{Type: pb.MsgApp.Enum(), Term: &term, Index: &index, LogTerm: &logTerm}
		for i, term := range terms {
			m.Entries = append(m.Entries, &pb.Entry{Index: new(index + 1 + uint64(i)), Term: &term})
		}
		return m
	}
	conflict := &storage.HistoryError{Conflict: true, Group: 7, Index: 3}
	for name, tc := range map[string]struct {
		m    *pb.Message
		want *storage.HistoryError
	}{
		"commit of the last entry":    {heartbeat(3, 4), nil},
		"new leader":                  {heartbeat(4, 0), nil},
		"retransmission":              {app(3, 1, 1, 2, 3, 3), nil},
		"uncommitted entry replaced":  {app(4, 2, 2, 3, 4), nil},
		"leader far ahead":            {app(4, 90, 4), nil},
		"deposed leader":              {app(2, 2, 2, 2, 2), nil},
		"acknowledged entry lost":     {heartbeat(3, 9), &storage.HistoryError{Group: 7, Index: 9}},
		"acknowledged in a lost term": {heartbeat(4, 4), &storage.HistoryError{Group: 7, Index: 4}},
		"committed entry differs":     {app(4, 3, 4), conflict},
		"committed entry replaced":    {app(4, 1, 1, 2, 4, 4), conflict},
		"later term before it":        {app(4, 1, 1, 4), conflict},
		"earlier term after it":       {app(4, 8, 2, 4), conflict},
	} {
		t.Run(name, func(t *testing.T) {
			st := created(7, 1, 1, 2, 3)
			st.Hard = storage.HardState{Term: 3, Commit: 3}
			st.Tail = []storage.Entry{{Index: 2, Term: 2}, {Index: 3, Term: 3}, {Index: 4, Term: 3}}
			core := emptyCoreCluster(t, 1).open(st, &memoryLog{}, CoreOptions{}).core
			tc.m.From, tc.m.To = new(uint64(2)), new(uint64(1))
			core.Step(tc.m)
			if tc.want == nil {
				require.NoError(t, core.Failed())
				return
			}
			var got *storage.HistoryError
			require.ErrorAs(t, core.Failed(), &got)
			require.Equal(t, tc.want, got)
		})
	}
}

func TestHistoryNoticesGolden(t *testing.T) {
	const path = "testdata/notices-history.v2"
	all := []notice{
		{kind: noticeChecksum, group: 2, from: 3, to: 4, start: 900, sum: entryChecksum(5, []byte("record"))},
		{kind: noticeConflict, group: 2, from: 4, to: 3, start: 900},
		{kind: noticeHalted, group: 2, from: 3, to: 4, start: 900},
	}
	if *rewriteGolden {
		require.NoError(t, os.WriteFile(path, encodeNotices(all), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, want, encodeNotices(all))
	got, err := readNotices(want)
	require.NoError(t, err)
	require.Equal(t, all, got)
}

// The follower applied entry 3 in term 4 and crashed before it journaled that term.
func TestHistoryWithUnjournaledCommit(t *testing.T) {
	open := func() *Core {
		st := created(7, 1, 1, 2, 3)
		st.Hard = storage.HardState{Term: 2, Commit: 2}
		st.Tail = []storage.Entry{{Index: 2, Term: 2}, {Index: 3, Term: 2}}
		return emptyCoreCluster(t, 1).openWith(st, &memoryLog{}, CoreOptions{}, &AppliedState{Index: 3, Conf: st.Conf}).core
	}
	step := func(c *Core, term, prev, prevTerm, commit uint64) {
		c.Step(&pb.Message{
			Type: pb.MsgApp.Enum(), From: new(uint64(2)), To: new(uint64(1)), Term: &term, Index: &prev, LogTerm: &prevTerm,
			Commit: &commit, Entries: []*pb.Entry{{Index: new(prev + 1), Term: &term}},
		})
		c.Effects(new(Effects))
		c.Appended(c.seq)
	}
	c := open()
	step(c, 3, 2, 2, 2)
	require.NoError(t, c.Failed())
	require.Equal(t, Term(2), c.hard.Term, "the deposed leader's append is dropped")
	step(c, 4, 3, 2, 4)
	require.NoError(t, c.Failed())
	step(c, 5, 2, 2, 2)
	require.ErrorAs(t, c.Failed(), new(*storage.HistoryError), "entry 4 is journaled as committed")

	c = open()
	step(c, 3, 1, 1, 1)
	require.ErrorAs(t, c.Failed(), new(*storage.HistoryError), "entry 2 is journaled as committed")

	c = open()
	step(c, 3, 2, 2, 3)
	require.ErrorContains(t, c.Failed(), "Host.ResetGroup", "a leader that committed another entry 3 is not deposed")
}
