package sim

import (
	"slices"

	"github.com/stelelog/stele/raftlog"
	pb "go.etcd.io/raft/v3/raftpb"
)

// mutateAppend breaks what happens when a frame is handed out.
func (w *world) mutateAppend(r *replica, a *raftlog.Append) {
	switch w.opts.Mutant {
	case MutantAckBeforeSync:
		r.core.Appended(a.Seq)
	case MutantVoteBeforeSync:
		if a.Sync && len(a.Frame.Entries) == 0 && !r.n.disk.holdsEntriesOf(r) {
			r.core.Appended(a.Seq)
		}
	case MutantAskBeforeSync:
		if r.status.Role == raftlog.RoleCandidate && a.Frame.Hard.Vote == r.id && a.Frame.Hard.Term == r.status.Term {
			for _, to := range r.g.replicas {
				if to != r {
					w.askEarly(r, to)
				}
			}
		}
	}
}

// askEarly sends the vote request that raft hands out with the frame, and that
// the Core holds back.
func (w *world) askEarly(r, to *replica) {
	last := r.said.last()
	m := &pb.Message{
		Type:    pb.MsgVote.Enum(),
		From:    new(uint64(r.id)),
		To:      new(uint64(to.id)),
		Term:    new(uint64(r.status.Term)),
		Index:   new(uint64(last)),
		LogTerm: new(uint64(r.said.term(last))),
	}
	r.sends(m)
	w.net.send(r, m)
}

// earlyResponse returns the response with which a mutant confirms the read request m on behalf of
// core, or nil. Each of these mutants responds if just one condition for doing so is missing.
func earlyResponse(mutant Mutant, core *raftlog.Core, m *pb.Message) *pb.Message {
	if mutant == MutantNone || m.GetType() != pb.MsgReadIndex {
		return nil
	}
	s := core.Status()
	from := raftlog.ReplicaID(m.GetFrom())
	if !s.Role.IsLeader() || raftlog.ReplicaID(m.GetTo()) != s.Replica || !inConf(s.Conf, from) {
		return nil
	}

	var missing []Mutant
	if len(s.Conf.Voters) > 3 {
		missing = append(missing, MutantReadOfFive)
	}
	if !slices.Contains(s.Conf.Voters, from) {
		missing = append(missing, MutantReadOfLearner)
	}
	if len(s.Conf.VotersOutgoing) > 0 {
		missing = append(missing, MutantReadWhileJoint)
	}
	if s.Role != raftlog.RoleLeaderActive {
		missing = append(missing, MutantReadBeforeCommit)
	}
	if !slices.Equal(missing, []Mutant{mutant}) {
		return nil
	}

	return &pb.Message{
		Type:    pb.MsgReadIndexResp.Enum(),
		From:    m.To,
		To:      m.From,
		Term:    new(uint64(s.Term)),
		Index:   new(uint64(s.Commit)),
		Entries: m.GetEntries(),
	}
}

// mutateSynced says up to where a core is told that its frames are durable.
func (w *world) mutateSynced(wr write) raftlog.Seq {
	seq := wr.seq
	if w.opts.Mutant == MutantTwoRounds {
		for _, later := range wr.r.n.disk.waiting {
			if later.r == wr.r {
				seq = later.seq
			}
		}
	}
	return seq
}

// mutateDisk breaks what a restart finds.
func (w *world) mutateDisk(r *replica) {
	if r.n.boot == 1 {
		return
	}

	switch w.opts.Mutant {
	case MutantVoteLost:
		r.hard.Vote = 0
	case MutantTermLost:
		r.hard.Term = r.entryHard.Term
		r.hard.Vote = r.entryHard.Vote
	case MutantCommitLost:
		r.hard.Commit = 0
	case MutantAppliedTwice:
		if r.ownSynced > 1 {
			r.ownSynced--
			r.doubled = true
		}
	case MutantEntrySkipped:
		if r.ownSynced < r.hard.Commit {
			r.ownSynced++
			r.skipped = true
		}
	case MutantTailLost:
		if last := r.durable.last(); last > r.logSynced {
			r.entries = r.entries[:len(r.entries)-1]
			r.durable.cut(last - 1)
			r.hard.Commit = min(r.hard.Commit, last-1)
		}
	case MutantWiped:
		r.entries = nil
		r.durable = newHistory()
		r.logSynced = 1
		r.ownSynced = 1
		r.hard = hardState{Term: 1, Commit: 1}
	}
}

// mutateMachine breaks the state that a restarted machine begins with.
func (r *replica) mutateMachine() {
	if r.doubled {
		r.doubled = false
		r.states[r.applied-1] = r.states[r.applied]
	}
	if r.skipped {
		r.skipped = false
		r.states = append(r.states[:r.applied-1:r.applied-1], r.states[r.applied-2])
	}
}

// comeBack begins another stint of a replica that was destroyed, under its old
// id and with nothing.
func (w *world) comeBack(r *replica) {
	w.trace.note(w.now, r.name, "comes back", uint64(r.id), 0, 0, 0)
	r.gone = false
	delete(r.g.members.dead, r.id)
	r.g.kept = append(r.g.kept, r)
	r.n.replicas = append(r.n.replicas, r)
	r.durable = historyAt(0, 0, 0)
	r.states = []uint64{0}
	r.entries = nil
	r.log = nil
	r.reset = 0
	r.baseConf = nil
	r.logSynced = 0
	r.ownSynced = 0
	r.startSynced = 0
	r.start = 0
	r.applied = 0
	r.exposed = 0
	r.hard = hardState{}
	r.entryHard = hardState{}
	r.promised = hardState{}
	r.last = hardState{}
	w.reopen(r)
}
