package recovery

import (
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/stelelog/stele/internal/node/metadir"
	"github.com/stelelog/stele/internal/node/startup"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Apply durably applies a plan to the data directory that cfg opens. It may be repeated, and must be
// after a crash or an unknown outcome.
func Apply(cfg storage.Config, plan *membership.RecoveryPlan) error {
	if err := plan.Check(); err != nil {
		return err
	}

	cfg.Recover = true
	store, err := storage.Open(cfg)
	if err != nil {
		return startup.WithOutcome(fmt.Errorf("stele: recover %s: %w", cfg.Dir, err))
	}

	r := &recovery{cfg: cfg, store: store, plan: plan}
	if err := errors.Join(r.apply(), store.Close()); err != nil {
		return fmt.Errorf("stele: recover %s: %w", cfg.Dir, err)
	}
	return nil
}

// recovery applies a plan to one directory, in the crash-safe order that package storage
// documents.
type recovery struct {
	cfg   storage.Config
	store *storage.Store
	plan  *membership.RecoveryPlan
	node  *membership.PlannedNode
	state membership.State
}

func (r *recovery) apply() error {
	done, err := r.check()
	if done || err != nil {
		return err
	}
	frames, err := r.frames()
	if err != nil {
		return err
	}

	// Mark the directory before changing it, so that the node cannot be opened half recovered after a crash.
	id := r.store.Identity()
	id.Fenced = 0
	id.Recovering = storage.Recovering{Epoch: r.plan.To, Plan: r.plan.ID}
	if err := r.store.SetIdentity(id); err != nil {
		return raftlog.Unknown(err)
	}

	if len(frames) > 0 {
		if err := r.store.WriteRound(frames); err != nil {
			return raftlog.Unknown(err)
		}
	}
	if !r.node.GoesOn {
		if err := r.discardMetadata(); err != nil {
			return raftlog.Unknown(err)
		}
	}

	// One write removes the mark and enters the new epoch.
	id.Recovering = storage.Recovering{}
	id.Epoch = r.plan.To
	id.Genesis = r.plan.State(r.state, r.node).Encode()
	if err := r.store.SetIdentity(id); err != nil {
		return raftlog.Unknown(err)
	}
	return nil
}

// check verifies that the plan is for this directory. done reports that it has already been
// applied.
func (r *recovery) check() (done bool, err error) {
	id := r.store.Identity()
	mismatch := func(format string, args ...any) (bool, error) {
		return false, &membership.RecoveryError{Code: membership.RefusedMismatch, Reason: fmt.Sprintf(format, args...)}
	}
	if r.state, err = membership.DecodeState(id.Genesis); err != nil {
		return false, startup.WithOutcome(err)
	}

	begun := id.Recovering
	otherPlanBegun := begun.Epoch != 0 && id.Fenced == 0 && begun != (storage.Recovering{Epoch: r.plan.To, Plan: r.plan.ID})
	applied := begun.Epoch == 0 && r.state.Recovered != nil && r.state.Recovered.Plan == r.plan.ID

	r.node = r.plan.Of(id.Nonce)
	switch {
	case r.node == nil:
		return mismatch("the plan does not include this directory of %q (nonce %v): the directory was not surveyed, or was wiped since; "+
			"if its data is needed and the plan has not been applied anywhere, plan again with its survey", id.Name, id.Nonce)
	case membership.ID(id.ClusterID) != r.plan.ClusterID || id.Node != r.node.Node:
		return mismatch("the directory belongs to node %d in cluster %v, the plan is for node %d in cluster %v",
			id.Node, id.ClusterID, r.node.Node, r.plan.ClusterID)
	case otherPlanBegun:
		return false, startup.WithOutcome(id.Unfinished(r.cfg.Dir))
	case applied:
		return true, nil
	case id.Epoch != r.plan.From:
		return mismatch("the directory is in recovery epoch %d, the plan is for epoch %d", id.Epoch, r.plan.From)
	}
	return false, nil
}

// frames returns the journal frames that force a new raft configuration on replicas or detach them,
// except those written by an interrupted earlier attempt.
func (r *recovery) frames() ([]storage.Frame, error) {
	var frames []storage.Frame
	states := map[raftlog.ReplicaID]storage.ReplicaState{}
	for _, st := range r.store.Replicas() {
		states[st.Replica] = st
	}

	for _, f := range r.node.Forced {
		st, ok := states[f.Replica]
		end := raftlog.LogEndOf(st, 0)
		asSurveyed := ok && st.Group == f.Group && !end.SetAside && end.Last == f.Last && end.LastTerm() == f.LastTerm
		switch {
		case ok && end.LastTerm() == f.Term:
			continue // written by an earlier attempt
		case !asSurveyed:
			return nil, &membership.RecoveryError{
				Code: membership.RefusedMismatch,
				Reason: fmt.Sprintf(
					"the log of %v of %v ends with entry %d of term %d, the survey says %d of term %d: "+
						"the node has run or lost power since the survey; survey and plan again",
					f.Replica, f.Group, end.Last, end.LastTerm(), f.Last, f.LastTerm),
			}
		}

		var data [][]byte
		if f.Group == raftlog.MetadataGroup {
			command, err := r.plan.Command()
			if err != nil {
				return nil, err
			}
			data = append(data, command)
		}
		entries, err := raftlog.ForcedEntries(st, f.Term, data...)
		if err != nil {
			return nil, startup.WithOutcome(err)
		}
		frames = append(frames, raftlog.ForcedFrame(st, entries))
	}

	for _, id := range r.node.SetAside {
		if st, ok := states[id]; ok && st.Status == storage.ReplicaLive {
			frames = append(frames, storage.Frame{Kind: storage.FrameSetAside, Group: st.Group, Replica: id})
		}
	}
	return frames, nil
}

// discardMetadata quarantines the node's metadata, so that it receives the recovered metadata from
// another node.
func (r *recovery) discardMetadata() error {
	for _, dir := range []string{metadir.DB(r.cfg.FS, r.cfg.Dir), r.cfg.FS.PathJoin(r.store.Dir(), metastore.MetaLogDir)} {
		_, err := r.cfg.FS.Stat(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err == nil {
			reason := fmt.Sprintf("a forced recovery to epoch %d used the metadata of another node (plan %v)", r.plan.To, r.plan.ID)
			return r.store.QuarantineDir(metadir.Name, storage.Reason{
				Kind: storage.ReasonRecovery,
				Text: reason,
				At:   time.Now(),
			})
		}
	}
	return nil
}
