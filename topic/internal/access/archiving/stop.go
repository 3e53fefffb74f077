package archiving

import (
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A member that stops has a point written. The writes that follow it are left to the next point, but there is
// none if the whole cluster stops. The member then freezes the cluster, and has a final point written.
//
// A member reports that it is closing, and only then asks the others. Of two members that close at once, at
// least one therefore sees the other, and those that close without a final point leave a majority.

const (
	// stagePoll is how often a closing member asks whether the others have finished their work.
	stagePoll = 100 * time.Millisecond
	// recallTimeout bounds the return of jobs. It outlasts the wait for a handler that ignores its context.
	recallTimeout = time.Second
)

// A stage says how far a member has stopped. The values up to closing are on the wire.
type stage uint8

const (
	staying  stage = iota
	stopping       // it was told to stop, and may still have writes of its own to finish
	closing        // the others must not count on it
	stopped        // it has announced its stop, and does not respond
	silent         // it does not respond for another reason
)

func (s stage) runs() bool    { return s <= closing }
func (s stage) remains() bool { return s <= stopping }

// stages holds the stage of every member.
type stages map[storage.NodeID]stage

func (all stages) count(s stage) (n int) {
	for _, other := range all {
		if other == s {
			n++
		}
	}
	return n
}

func (all stages) hasMajority(voters []storage.NodeID, counts func(stage) bool) bool {
	return standing.Majority(voters, func(node storage.NodeID) bool {
		s, isMember := all[node]
		return isMember && counts(s)
	})
}

// losesMajority reports whether a raft group has a majority only until the closing members have stopped.
func (all stages) losesMajority(voters []storage.NodeID) bool {
	return all.hasMajority(voters, stage.runs) && !all.hasMajority(voters, stage.remains)
}

// needFinalPoint reports whether a closing member must expect that no point follows its own. metadata and
// partitions hold the voters of raft groups, all of which a point must read.
func (all stages) needFinalPoint(metadata []storage.NodeID, partitions [][]storage.NodeID) bool {
	othersStop := all.count(stopping)+all.count(closing) > 1
	switch {
	case len(all) == 1:
		return true
	case !othersStop && all.count(stopped) == 0:
		return false // a member that stops alone is expected back, even if it costs a majority
	case all.count(staying) == 0, all.losesMajority(metadata):
		return true
	}

	// Every rolling restart takes a partition with fewer replicas offline.
	return othersStop && slices.ContainsFunc(partitions, func(voters []storage.NodeID) bool {
		return len(voters) >= 3 && all.losesMajority(voters)
	})
}

// AnnounceStop lets the other members know that this one was told to stop. Only a restart takes that back.
func (m *Member) AnnounceStop() { m.stage.CompareAndSwap(uint32(staying), uint32(stopping)) }

// LastPoint has a point written before the node closes, which it then must. If the whole cluster stops, its members
// acknowledge no write that the point lacks. An error says why the archive may lack writes.
//
// It takes up to five steps, each of which lasts for at most step. hasStopped reports whether a member that does not
// respond has announced its stop.
func (m *Member) LastPoint(ctx context.Context, step time.Duration, hasStopped func(storage.NodeID) bool) error {
	m.AnnounceStop()
	within := func(limit time.Duration, f func(context.Context) error) error {
		ctx, cancel := clock.CancelAfter(ctx, limit)
		defer cancel()
		return f(ctx)
	}

	// Accepted records are in no partition yet. Those that cannot be delivered stay on this node's disk.
	_ = within(step/4, func(ctx context.Context) error { return m.Flush(ctx, m.Env.Node) })

	// This point also leaves little for a final one to copy while writes wait.
	err := within(step, func(ctx context.Context) error {
		_, err := m.awaitPointOrFinal(ctx)
		return err
	})
	if ctx.Err() != nil {
		return err
	}

	// A frozen cluster would refuse the jobs that Close returns, and each would lose an attempt. The other members
	// wait for this, because the stage is not closing yet.
	if !m.freezer.frozen.Load() {
		recalling, cancel := clock.CancelAfter(ctx, min(step, recallTimeout))
		m.Recall(recalling)
		cancel()
	}

	m.stage.Store(uint32(closing))
	all, final := m.awaitOthers(ctx, step/2, hasStopped)
	if !final {
		return err
	}

	// Without a majority, only a final point that was written earlier can help.
	if !all.hasMajority(m.metadataVoters(), stage.runs) && !m.freezer.isArchived() {
		return err
	}
	return within(step, func(ctx context.Context) error { return m.finalPoint(ctx, all, hasStopped) })
}

// awaitOthers reports whether a final point is needed. Before it says so, it gives the members that are stopping
// some time to finish their own writes.
func (m *Member) awaitOthers(ctx context.Context, patience time.Duration, hasStopped func(storage.NodeID) bool) (_ stages, final bool) {
	giveUp := time.Now().Add(patience)
	for {
		all := m.askStages(ctx, hasStopped)
		if !all.needFinalPoint(m.metadataVoters(), m.partitionVoters()) {
			return all, false
		}
		if all.count(stopping) == 0 || time.Now().After(giveUp) || clock.Sleep(ctx, stagePoll, nil) != nil {
			return all, true
		}
	}
}

// askStages asks all members for their stages.
func (m *Member) askStages(ctx context.Context, hasStopped func(storage.NodeID) bool) stages {
	requests := map[storage.NodeID][]byte{}
	for _, member := range m.Env.Meta.Members() {
		requests[member.Node] = newRequest(opStage)
	}
	responses, errs := m.callEach(ctx, callAllTimeout, requests)

	all := stages{}
	for node := range requests {
		switch err := errs[node]; {
		case err == nil:
			all[node] = decodeStage(responses[node])
		case raftlog.OutcomeOf(err) == raftlog.OutcomeRefused: // an older release
			all[node] = staying
		case hasStopped(node):
			all[node] = stopped
		default:
			all[node] = silent
		}
	}
	return all
}

func (m *Member) metadataVoters() (nodes []storage.NodeID) {
	voters := m.Env.Meta.GroupStatus().Conf.Voters
	for _, member := range m.Env.Meta.Members() {
		if slices.Contains(voters, member.Replica) {
			nodes = append(nodes, member.Node)
		}
	}
	return nodes
}

// partitionVoters returns the nodes of each partition that a point must read.
func (m *Member) partitionVoters() (all [][]storage.NodeID) {
	for _, t := range m.Env.Meta.Topics() {
		if t.State != metastore.TopicActive || m.excludes(t.Name) {
			continue
		}

		for _, p := range t.Partitions {
			var nodes []storage.NodeID
			for _, replica := range p.Replicas {
				nodes = append(nodes, replica.Node)
			}
			all = append(all, nodes)
		}
	}
	return all
}
