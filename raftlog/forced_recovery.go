package raftlog

import (
	"fmt"
	"iter"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/storage"
)

// # Forced recovery
//
// A group that has permanently lost a majority of its voters cannot commit anything, including
// a configuration change. An operator can force one surviving replica to continue alone. This
// file has the pure functions for that: they summarize a log, choose the replica, and build the
// entries to append.
//
// The committed log is only partly known. A survivor's commit index may lag, and entries that
// only the lost majority had are gone without trace. So the goals are:
//
//   - Keep every entry that any survivor knows to be committed.
//   - Keep as many possibly committed entries as any survivor has.
//
// Raft's election rule (highest last term, then longest log) does not meet the first goal
// without a majority. One survivor may know that entry i of term 2 was committed by a lost
// leader of term 4, while another ends with an uncommitted entry of term 3 at i (Raft thesis,
// figure 3.7). So only replicas that hold the entry at C, the highest commit index of any
// survivor, are eligible. By log matching they also hold all earlier entries. The survivor that
// knows C is always eligible. Among the eligible replicas, the election rule decides.
//
// The entries after C in the chosen log are treated as committed: each either was committed or
// was never acknowledged. They are followed by entries that make the chosen replica the only
// voter, in a term far above any that the lost replicas can have reached, and the whole log is
// marked committed. A majority could have produced the same log, so opening, applying and
// catch-up need no special cases. The recovery is a single journal frame, so it is atomic
// across crashes.
//
// The other surviving replicas are not reused, because they could elect a second leader under an
// older configuration. They are detached, and their nodes get new replicas, with new IDs, from
// the chosen one. The transport must compare recovery epochs to keep out lost nodes that
// return.

// LogEnd summarizes the hard state and the end of the log of a closed replica, for a forced
// recovery. It can be encoded as JSON and copied between machines.
type LogEnd struct {
	Group   GroupID   `json:"group"`
	Replica ReplicaID `json:"replica"`
	// SetAside is true if the replica was permanently closed. Recovery ignores it.
	SetAside bool `json:"set_aside,omitempty"`
	// Damaged is true if the replica has lost the data of some entries ([storage.Entry.Lost]).
	// It cannot continue its group or count toward a majority.
	Damaged bool `json:"damaged,omitempty"`
	Term    Term `json:"term"`
	// Commit is the highest index that the replica knows to be committed.
	Commit Index `json:"commit"`
	// Terms gives the terms of the entries from the end of the log files on; its first element
	// starts at or below Commit. Last is the index of the last entry, or 0 if the replica has
	// no entries and no configuration.
	Terms []TermStart `json:"terms"`
	Last  Index       `json:"last"`
	// Confs lists the configurations from Commit to Last, oldest first.
	Confs []ConfState `json:"confs"`
}

// TermStart gives the term of the entries from First up to the next TermStart.
type TermStart struct {
	First Index `json:"first"`
	Term  Term  `json:"term"`
}

// LogEndOf returns the LogEnd of a replica. machine is the applied index of its state machine,
// or 0 if that does not persist its own state.
func LogEndOf(st ReplicaState, machine Index) LogEnd {
	e := LogEnd{
		Group:    st.Group,
		Replica:  st.Replica,
		SetAside: st.Status != storage.ReplicaLive,
		Term:     st.Hard.Term,
		Commit:   max(st.Hard.Commit, st.Log.LastIndex, machine),
		Last:     st.Log.LastIndex,
	}
	if e.SetAside {
		e.Terms = []TermStart{}
		e.Confs = []ConfState{}
		return e
	}

	e.Terms = []TermStart{{st.Log.LastIndex, st.Log.LastTerm}}
	conf := st.Conf
	e.Confs = []ConfState{conf}
	for _, entry := range st.Tail {
		if e.LastTerm() != entry.Term {
			e.Terms = append(e.Terms, TermStart{entry.Index, entry.Term})
		}
		e.Last = entry.Index
		e.Damaged = e.Damaged || entry.Lost()

		if entry.Kind == storage.EntryNormal {
			continue
		}
		conf = confAfter(conf, entry)
		if entry.Index <= e.Commit {
			e.Confs = e.Confs[:0]
		}
		e.Confs = append(e.Confs, conf)
	}
	return e
}

// EntriesAbove iterates over the entries of a closed replica after index above, including
// uncommitted ones, in the form that a state machine receives. files must yield the entries of
// the log files in order. Entry.Conf is correct if conf is the configuration as of above.
func EntriesAbove(st ReplicaState, above Index, conf ConfState, files iter.Seq2[storage.Entry, error]) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		emit := func(e storage.Entry) bool {
			if e.Index <= above {
				return true
			}
			out := Entry{Index: e.Index, Term: e.Term, Kind: e.Kind, Data: e.Data}
			if e.Kind != storage.EntryNormal {
				conf = confAfter(conf, e)
				c := conf
				out.Conf = &c
			}
			return yield(out, nil)
		}

		if above < st.Log.LastIndex {
			for e, err := range files {
				if err != nil {
					yield(Entry{}, err)
					return
				}
				if e.Index > st.Log.LastIndex {
					break
				}
				if !emit(e) {
					return
				}
			}
		}

		for _, e := range st.Tail {
			if !emit(e) {
				return
			}
		}
	}
}

// confAfter returns the result of applying e to conf. An invalid change has no effect.
func confAfter(conf ConfState, e storage.Entry) ConfState {
	if change, err := decodeConfChange(toRaftEntry(e)); err == nil {
		if next, err := changeConf(conf, e.Index, change); err == nil {
			return next
		}
	}
	return conf
}

// LastTerm returns the term of the last entry.
func (e *LogEnd) LastTerm() Term {
	if len(e.Terms) == 0 {
		return 0
	}
	return e.Terms[len(e.Terms)-1].Term
}

// term returns the term of entry i, if Terms covers it.
func (e *LogEnd) term(i Index) (Term, bool) {
	if i > e.Last {
		return 0, false
	}
	for k := len(e.Terms) - 1; k >= 0; k-- {
		if e.Terms[k].First <= i {
			return e.Terms[k].Term, true
		}
	}
	return 0, false
}

// holds reports whether e has all entries that the other replica knows to be committed.
func (e *LogEnd) holds(other *LogEnd) bool {
	if e.Commit >= other.Commit {
		return true // committed prefixes never conflict
	}
	mine, ok := e.term(other.Commit)
	theirs, known := other.term(other.Commit)
	return ok && known && mine == theirs
}

// isMember reports whether the replica is a member of its group according to its own log. An empty
// replica is not. A removed one is, until it knows that the removal is committed.
func (e *LogEnd) isMember() bool {
	return !e.SetAside && e.Last > 0 && slices.ContainsFunc(e.Confs, func(c ConfState) bool { return listed(c, e.Replica) })
}

// ChooseSurvivor returns the index in all of the replica that should continue alone, or -1 if
// none can. Among the replicas that hold every entry known to be committed, it picks the one
// with the most up-to-date log, and then the lowest ID. It ignores damaged replicas.
func ChooseSurvivor(all []LogEnd) int {
	highest := -1 // the usable replica with the highest commit index
	for i := range all {
		usable := !all[i].SetAside && !all[i].Damaged
		if usable && (highest < 0 || all[i].Commit > all[highest].Commit) {
			highest = i
		}
	}

	chosen := -1
	for i := range all {
		e := &all[i]
		eligible := e.isMember() && !e.Damaged && e.holds(&all[highest])
		if eligible && (chosen < 0 || e.better(&all[chosen])) {
			chosen = i
		}
	}
	return chosen
}

func (e *LogEnd) better(than *LogEnd) bool {
	switch {
	case e.LastTerm() != than.LastTerm():
		return e.LastTerm() > than.LastTerm()
	case e.Last != than.Last:
		return e.Last > than.Last
	}
	return e.Replica < than.Replica
}

// HasMajority reports whether the replicas for which left returns true are a majority of every
// configuration in e.Confs. If so, the group needs no forced recovery.
func (e *LogEnd) HasMajority(left func(ReplicaID) bool) bool {
	for _, c := range e.Confs {
		if !majority(c.Voters, left) || (len(c.VotersOutgoing) > 0 && !majority(c.VotersOutgoing, left)) {
			return false
		}
	}
	return len(e.Confs) > 0
}

func majority(voters []ReplicaID, left func(ReplicaID) bool) bool {
	n := 0
	for _, r := range voters {
		if left(r) {
			n++
		}
	}
	return n > len(voters)/2
}

// RecoveryTerm returns the term for a forced recovery, given the highest term of any survivor.
// It exceeds any term that the lost replicas can reach in 68 years at two elections per second.
func RecoveryTerm(known Term) Term { return known + 1<<32 }

// ForcedEntries returns the entries that make a closed replica the only member of its group,
// followed by one entry for each element of data. term should come from RecoveryTerm. It
// returns a *StateError if the replica cannot be recovered this way.
func ForcedEntries(st ReplicaState, term Term, data ...[]byte) ([]storage.Entry, error) {
	refuse := func(format string, args ...any) ([]storage.Entry, error) {
		return nil, &StateError{Group: st.Group, Replica: st.Replica, Reason: fmt.Sprintf(format, args...)}
	}

	end := LogEndOf(st, 0)
	switch {
	case !end.isMember():
		return refuse("replica is not a member according to its own log")
	case end.Damaged:
		return refuse("the data of some entries is lost")
	case term <= max(st.Hard.Term, end.LastTerm()):
		return refuse("recovery term %d is not above the current term %d", term, max(st.Hard.Term, end.LastTerm()))
	}

	conf := end.Confs[len(end.Confs)-1]
	last := end.Last
	var entries []storage.Entry
	add := func(kind EntryKind, data []byte) {
		last++
		entries = append(entries, storage.Entry{Index: last, Term: term, Kind: kind, Data: data})
		if kind != storage.EntryNormal {
			conf = confAfter(conf, entries[len(entries)-1])
		}
	}
	leaveJoint := func() {
		if len(conf.VotersOutgoing) > 0 {
			add(storage.EntryConfChangeV2, nil)
		}
	}

	// Raft accepts no other change while the configuration is joint.
	leaveJoint()
	change, err := soleVoterChange(conf, st.Replica)
	if err != nil {
		return refuse("%v", err)
	}
	if change != nil {
		add(storage.EntryConfChangeV2, change)
		leaveJoint()
	}

	soleMember := slices.Equal(conf.Voters, []ReplicaID{st.Replica}) &&
		len(conf.Learners)+len(conf.VotersOutgoing)+len(conf.LearnersNext) == 0
	if !soleMember {
		return refuse("recovery would result in configuration %+v", conf)
	}

	for _, d := range data {
		add(storage.EntryNormal, d)
	}
	if len(entries) == 0 {
		// ForcedFrame takes the new term from the last entry, so there must be one.
		add(storage.EntryNormal, nil)
	}
	return entries, nil
}

// soleVoterChange returns the encoded change that makes r the only member of conf, or nil if it already
// is.
func soleVoterChange(conf ConfState, r ReplicaID) ([]byte, error) {
	cc := &pb.ConfChangeV2{}
	add := func(kind pb.ConfChangeType, r ReplicaID) {
		cc.Changes = append(cc.Changes, &pb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(uint64(r))})
	}

	if !slices.Contains(conf.Voters, r) {
		add(pb.ConfChangeAddNode, r)
	}
	for _, other := range slices.Concat(conf.Voters, conf.Learners) {
		if other != r {
			add(pb.ConfChangeRemoveNode, other)
		}
	}
	if len(cc.Changes) == 0 {
		return nil, nil
	}

	how := pb.ConfChangeTransitionAuto
	if len(cc.Changes) > 1 {
		how = pb.ConfChangeTransitionJointExplicit
	}
	cc.Transition = how.Enum()
	return proto.Marshal(cc)
}

// ForcedFrame returns the journal frame that appends the result of ForcedEntries and marks the
// whole log committed. The frame retains entries.
func ForcedFrame(st ReplicaState, entries []storage.Entry) storage.Frame {
	last := entries[len(entries)-1]
	return storage.Frame{
		Kind:    storage.FrameAppend,
		Group:   st.Group,
		Replica: st.Replica,
		Hard:    storage.HardState{Term: last.Term, Commit: last.Index},
		Entries: entries,
	}
}
