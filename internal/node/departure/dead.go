package departure

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// StillAlive returns the block of a decommission that must remove only a dead member, if m is not
// marked dead.
func StillAlive(m metastore.Member) (membership.Block, bool) {
	return membership.Block{
		Code:   membership.BlockAlive,
		Reason: "it is not marked dead: if it has failed, wait for the mark, which takes about 30 s",
	}, !m.Liveness.Dead
}

// TooFewVoters returns the block of a forced decommission that must keep the minimum number of
// voters, if removing m would not. The code is BlockBusy if a learner's promotion will clear it.
//
// The leader neither counts voters nor waits for a promotion once a decommission is forced.
// So only members that already vote, and that are not leaving themselves, count here.
func TooFewVoters(m metastore.Member, members []metastore.Member, conf raftlog.ConfState) (membership.Block, bool) {
	if !slices.Contains(conf.Voters, m.Replica) {
		return membership.Block{}, false
	}

	var voters, learners int
	for _, other := range members {
		switch l := other.Liveness; {
		case other.Node == m.Node, l.Draining():
		case slices.Contains(conf.Voters, other.Replica):
			voters++
		case !l.Dead && !l.Observer:
			learners++
		}
	}

	minimum := membership.Rules{}.WithDefaults().MinVoters
	shortfall := fmt.Sprintf("only %d of the required %d voters would be left", voters, minimum)
	switch {
	case voters >= minimum:
		return membership.Block{}, false
	case voters+learners >= minimum:
		return membership.Block{Code: membership.BlockBusy, Reason: shortfall + ": wait until a learner has been promoted"}, true
	}
	return membership.Block{Code: membership.BlockVoters, Reason: shortfall + ": add a node"}, true
}
