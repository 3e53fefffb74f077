package membership

import (
	"fmt"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// Judgement is the decision about who is dead.
type Judgement struct {
	Marks []metastore.DeadMark
	// Spared are silent voters that are not marked because too few voters would
	// be left, and Alive how many of the voters are heard.
	Spared []raftlog.NodeID
	Alive  int
	Voters int
}

// MarkDead decides which members are dead. A leader marks nobody before it has
// led for DeadAfter: whoever lives has been heard by then (H2, H3). If the
// marks would leave fewer live voters than a majority (of each half, while
// joint), no voter is marked in this pass: more likely this leader hears badly,
// and a majority that is dead cannot be helped by marks (H5). Members that do
// not vote are judged as usual.
//
// Members do not beat in step: to a leader that turns deaf they fall silent one
// after the other, and the first would be marked while the last still count as
// alive. So the mark of a voter waits until a majority was heard well after it,
// by half of DeadAfter. A leader that hears does not wait at all.
func MarkDead(f *Facts) Judgement {
	var j Judgement
	if !f.Leads || f.LedFor < f.Rules.DeadAfter {
		return j
	}
	deaf := !f.quorum(f.Conf, f.alive)
	for i := range f.Members {
		k := &f.Members[i]
		if k.Seat == SeatVoter {
			j.Voters++
			if f.alive(k) {
				j.Alive++
			}
		}
		if k.Liveness.Dead || f.alive(k) || k.Pending {
			continue
		}
		outlived := func(o *Known) bool { return o.Self || f.alive(o) && o.Silent <= k.Silent-f.Rules.DeadAfter/2 }
		switch {
		case k.Seat != SeatVoter || f.quorum(f.Conf, outlived):
			j.Marks = append(j.Marks, metastore.DeadMark{Node: k.Node, Judged: k.Liveness.Stamp})
		case deaf:
			j.Spared = append(j.Spared, k.Node)
		}
	}
	return j
}

// String says why voters were spared.
func (j Judgement) String() string {
	return fmt.Sprintf("%d of %d voters were heard, which is no majority: the silent ones %v are not marked dead", j.Alive, j.Voters, j.Spared)
}
