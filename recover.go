package stele

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"iter"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/membership"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Types for forced recovery; see [SurveyDir].
type (
	// Survey describes a stopped node's data directory, as input to [PlanRecovery]. It can be
	// encoded as JSON.
	Survey = membership.Survey
	// RecoveryPlan describes a forced recovery: the surviving Nodes, the members that are
	// excluded (LeftBehind), the partitions that continue from one replica (Forced) and those
	// with none (Lost). It can be encoded as JSON.
	//
	// Methods: [membership.RecoveryPlan.Check], [membership.RecoveryPlan.Command],
	// [membership.RecoveryPlan.Of], [membership.RecoveryPlan.Partitions],
	// [membership.RecoveryPlan.State].
	RecoveryPlan = membership.RecoveryPlan
	// RecoveryError reports the Code and Reason for which a forced recovery was refused.
	// Nothing was changed.
	RecoveryError = membership.RecoveryError
	// RecoveryRefusal is the type of RecoveryError.Code.
	RecoveryRefusal = membership.RecoveryRefusal
	// RecoveringError reports that Dir cannot be opened until [ApplyRecovery] has completed on
	// it.
	RecoveringError = storage.RecoveringError
	// Recovery describes a past forced recovery: its Epoch and Plan ID, the members LeftBehind,
	// and the Forced and Lost partitions. DestructionHeld is true until [Node.EndHold].
	Recovery = metastore.Recovery
)

// Values of RecoveryError.Code.
//
//	RefusedMajority  every raft group still has a majority; just start the nodes
//	RefusedMixed     the surveys are of different clusters or epochs, or repeated
//	RefusedNothing   no directory has usable metadata
//	RefusedStranger  a surveyed node is not a member
//	RefusedMismatch  the directory does not match its survey
//	RefusedFenced    the cluster continued in a newer recovery epoch
const (
	RefusedMajority = membership.RefusedMajority
	RefusedMixed    = membership.RefusedMixed
	RefusedNothing  = membership.RefusedNothing
	RefusedStranger = membership.RefusedStranger
	RefusedMismatch = membership.RefusedMismatch
	RefusedFenced   = membership.RefusedFenced
)

// SurveyDir reads a stopped node's data directory for a forced recovery. That is the last
// resort when a majority of the metadata voters, or of a partition's replicas, is permanently
// lost. It has three steps:
//
//	SurveyDir       on each surviving machine, with the node's configuration
//	PlanRecovery    once, with all surveys
//	ApplyRecovery   on each of those machines, with the same plan
//
// Surveys and plans can be transferred as JSON. The restarted nodes form the cluster in the
// next recovery epoch. All other nodes are permanently fenced, even if they are still running
// (see [EpochFencedError]), so make sure that they are lost, and wipe their directories once
// they are not needed. Make only one plan: two plans for one epoch create two clusters that
// reject each other, and one must be abandoned.
//
// A node that stopped with metastore.ErrStateDiverged (Survey.Damaged) can take part with its
// partitions, but needs the metadata of another survivor.
//
// SurveyDir uses cfg.Cluster, Name, Dir and FS. It locks the directory and changes nothing.
// Errors include ErrLocked, *IdentityError, *RecoveringError, *DamageError and *FormatError.
func SurveyDir(cfg Config) (Survey, error) {
	cfg = cfg.withDefaults()
	s, err := surveyDir(&cfg)
	if err != nil {
		return Survey{}, withStartupOutcome(fmt.Errorf("stele: survey of %s: %w", cfg.Dir, err))
	}
	return s, nil
}

func surveyDir(cfg *Config) (_ Survey, err error) {
	if _, err := cfg.FS.Stat(cfg.Dir); err != nil {
		return Survey{}, err
	}
	lock, err := storage.LockDir(cfg.FS, cfg.Dir)
	if err != nil {
		return Survey{}, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	off, err := storage.ReadOffline(cfg.FS, cfg.Dir)
	if err != nil {
		return Survey{}, err
	}
	id := &off.Identity
	if err := id.Unfinished(cfg.Dir); err != nil && id.Fenced == 0 { // a fenced directory has not been modified yet
		return Survey{}, err
	}
	if err := cfg.checkIdentity(id); err != nil {
		return Survey{}, err
	}

	state, err := membership.DecodeState(id.Genesis)
	if err != nil {
		return Survey{}, err
	}
	place, _ := state.Place(id.Name, id.Nonce)
	s := Survey{
		Version:   1,
		Cluster:   id.Cluster,
		ClusterID: membership.ID(id.ClusterID),
		Epoch:     id.Epoch,
		Name:      id.Name,
		Node:      id.Node,
		Nonce:     membership.ID(id.Nonce),
		Replica:   place.Replica,
		Logs:      []raftlog.LogEnd{},
		Fenced:    id.Fenced,
		Awaits:    membership.ID(id.Recovering.Plan),
	}
	if s.SegmentBytes, err = segmentBytesOf(cfg, place.SegmentBytes); err != nil {
		return Survey{}, err
	}

	meta, err := readMetadata(cfg, off, state, place.Replica)
	if err != nil {
		return Survey{}, err
	}
	s.Metadata = membership.Surveyed(meta)
	s.Plan = meta.Plan
	s.Damaged = meta.Diverged != nil
	if r := state.Recovered; r != nil {
		s.Plan = r.Plan // the metadata may predate that recovery
	}

	for _, st := range off.Replicas {
		var machine raftlog.Index
		if st.Replica == place.Replica {
			machine = meta.Applied
		}
		s.Logs = append(s.Logs, raftlog.LogEndOf(st, machine))
	}
	return s, nil
}

// segmentBytesOf returns the segment size stored in the directory, or otherwise if there is
// none.
func segmentBytesOf(cfg *Config, otherwise int64) (int64, error) {
	path := cfg.FS.PathJoin(cfg.Dir, metaName, settingsFile)
	text, err := readSettings(cfg.FS, path)
	if errors.Is(err, fs.ErrNotExist) {
		return otherwise, nil
	}
	if err != nil {
		return 0, err
	}

	s, err := decodeSettings(path, text)
	return s.segmentBytes, err
}

// checkIdentity checks that id has the configured node and cluster names.
func (c *Config) checkIdentity(id *storage.Identity) error {
	path := c.FS.PathJoin(c.Dir, "IDENTITY")
	switch {
	case id.Name != c.Name:
		return &IdentityError{Path: path, Field: "node name", Have: id.Name, Want: c.Name}
	case id.Cluster != c.Cluster:
		return &IdentityError{Path: path, Field: "cluster name", Have: id.Cluster, Want: c.Cluster}
	}
	return nil
}

// readMetadata reads the metadata as of the last entry of the node's own log.
func readMetadata(cfg *Config, off *storage.Offline, state membership.State, replica raftlog.ReplicaID) (*metastore.Offline, error) {
	var st storage.ReplicaState
	for _, have := range off.Replicas {
		if have.Replica == replica && have.Group == raftlog.MetadataGroup {
			st = have
		}
	}

	return metastore.ReadOffline(metastore.OfflineConfig{
		FS:      cfg.FS,
		Dir:     metaDB(cfg),
		Reset:   st.Log.Reset,
		Genesis: genesisOf(state, cfg.Name, off.Identity.Nonce),
		Log: func(above raftlog.Index, conf raftlog.ConfState) iter.Seq2[raftlog.Entry, error] {
			return raftlog.EntriesAbove(st, above, conf, func(yield func(storage.Entry, error) bool) {
				for f, err := range off.Frames(replica) {
					e := storage.Entry{}
					if err == nil {
						e = storage.Entry{Index: f.Index, Term: f.Term, Kind: f.Kind, Data: f.Payload}
					}
					if !yield(e, err) {
						return
					}
				}
			})
		},
	})
}

// PlanRecovery plans a forced recovery of the surveyed nodes. Survey every readable directory:
// data that is in none of them is lost, and a node without a survey can never rejoin. Review
// the plan before applying it, because its losses are permanent.
//
// The error is a *RecoveryError. Its code is [RefusedMajority] if the metadata and every
// partition not lost earlier still have a majority. The nodes then only need to be started.
func PlanRecovery(surveys ...Survey) (*RecoveryPlan, error) {
	var id membership.ID
	_, _ = rand.Read(id[:]) // crypto/rand.Read never fails
	return membership.PlanRecovery(surveys, id, metastore.Stamp(clock.System().Now().UnixMilli()))
}

// ApplyRecovery applies a plan to a stopped node's data directory. Once it has begun, the node
// cannot be opened until a call with the same plan returns nil, even after a crash. It is
// idempotent and deletes nothing: discarded replicas stay in place or move to quarantine.
//
// It uses cfg.Cluster, Name, Dir, FS and JournalBytes.
//
//	Retry    ErrLocked
//	Refused  *RecoveryError, with RefusedMismatch if the directory differs from its
//	         survey; *RecoveringError if another plan was begun; the errors of Open
//	Unknown  any other error; apply the plan again
//
// The recovered cluster may forget a recent delete or undelete. If that leaves an active topic with
// closed partitions, a write or UndeleteTopic reopens them, unless a deletion without a grace period
// sealed them. A node with Survey.Damaged gets another node's metadata and keeps its partitions. IDs
// and terms become large, because their top bits hold the recovery epoch.
//
// Accept, transactions and schedules refuse records for a lost partition. That includes scheduled
// records without a key, which could go to any partition. Records that they stored before the recovery
// wait until the topic is deleted.
func ApplyRecovery(cfg Config, plan *RecoveryPlan) error {
	cfg = cfg.withDefaults()
	if err := plan.Check(); err != nil {
		return err
	}

	offline := cfg.offlineStorage()
	offline.Recover = true
	store, err := storage.Open(offline)
	if err != nil {
		return withStartupOutcome(fmt.Errorf("stele: recover %s: %w", cfg.Dir, err))
	}

	r := &recovery{cfg: &cfg, store: store, plan: plan}
	if err := errors.Join(r.apply(), store.Close()); err != nil {
		return fmt.Errorf("stele: recover %s: %w", cfg.Dir, err)
	}
	return nil
}

// Salvaged describes a partition in which [Salvage] has replaced records.
type Salvaged = topic.Salvaged

// Salvage gives up the records that keep a stopped node from opening the only replica of a
// partition: those of large batches that were written once, and are damaged. In place of each it
// puts a record without key and value that has the header "stele-lost". All other records keep their
// offsets, unless a lost record was, or had, a duplicate that ProduceOnce had refused. Salvage leaves
// a partition with several replicas alone, since that repairs itself.
//
// Salvage uses cfg.Cluster, Name, Dir, FS and JournalBytes. It returns the partitions that it has
// changed, durably, even if it fails for others, and may be repeated. Errors include ErrLocked,
// *IdentityError and *DamageError. It cannot replace a batch whose header is damaged too.
//
// The message IDs of a lost batch are forgotten.
func Salvage(cfg Config) ([]Salvaged, error) {
	cfg = cfg.withDefaults()
	var store *storage.Store
	_, err := cfg.FS.Stat(cfg.Dir)
	if err == nil {
		store, err = storage.Open(cfg.offlineStorage())
	}
	if err != nil {
		return nil, withStartupOutcome(fmt.Errorf("stele: salvage %s: %w", cfg.Dir, err))
	}

	all, err := topic.Salvage(store)
	if err = errors.Join(err, store.Close()); err != nil {
		return all, raftlog.Unknown(fmt.Errorf("stele: salvage %s: %w", cfg.Dir, err))
	}
	return all, nil
}

// offlineStorage returns the configuration for changing a stopped node's directory.
func (c *Config) offlineStorage() storage.Config {
	return storage.Config{
		FS:              c.FS,
		Dir:             c.Dir,
		Name:            c.Name,
		Cluster:         c.Cluster,
		JournalFileSize: c.JournalBytes,
		SegmentSize:     cmp.Or(c.SegmentBytes, defaultSegment),
		Logger:          c.Logger.Named("storage"),
	}
}

// recovery applies a plan to one directory, in the crash-safe order that package storage
// documents.
type recovery struct {
	cfg   *Config
	store *storage.Store
	plan  *RecoveryPlan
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
		return false, &RecoveryError{Code: RefusedMismatch, Reason: fmt.Sprintf(format, args...)}
	}
	if r.state, err = membership.DecodeState(id.Genesis); err != nil {
		return false, withStartupOutcome(err)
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
		return mismatch("the directory belongs to %v in cluster %v, the plan is for %v in cluster %v",
			id.Node, id.ClusterID, r.node.Node, r.plan.ClusterID)
	case otherPlanBegun:
		return false, withStartupOutcome(id.Unfinished(r.cfg.Dir))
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
			return nil, &RecoveryError{
				Code: RefusedMismatch,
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
			return nil, withStartupOutcome(err)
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
	for _, dir := range []string{metaDB(r.cfg), r.cfg.FS.PathJoin(r.store.Dir(), metastore.MetaLogDir)} {
		_, err := r.cfg.FS.Stat(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err == nil {
			reason := fmt.Sprintf("a forced recovery to epoch %d used the metadata of another node (plan %v)", r.plan.To, r.plan.ID)
			return r.store.QuarantineDir(metaName, storage.Reason{
				Kind: storage.ReasonRecovery,
				Text: reason,
				At:   clock.System().Now(),
			})
		}
	}
	return nil
}

// metaName is the metadata directory, relative to the data directory.
const metaName = "meta"

func metaDB(cfg *Config) string { return cfg.FS.PathJoin(cfg.Dir, metaName, "db") }

// genesisOf returns the initial metadata of the node with the given name and directory nonce.
func genesisOf(state membership.State, name string, nonce raftlog.Nonce) metastore.Genesis {
	place, _ := state.Place(name, nonce)
	g := metastore.Genesis{ClusterID: place.ClusterID, Epoch: place.Epoch}
	f := state.Adopted
	if f == nil {
		return g
	}

	if state.Recovered != nil {
		node, _ := f.Node(name, nonce)
		if place.Replica != raftlog.ReplicaID(node) {
			return g // a recovery discarded its metadata
		}
		g.Epoch = 0
		g.Recovered = place.Epoch
	}

	for i, m := range f.Members {
		g.Members = append(g.Members, metastore.Member{
			Node:    raftlog.NodeID(i + 1),
			Name:    m.Name,
			Nonce:   m.Nonce,
			Replica: raftlog.ReplicaID(i + 1),
			Addr:    m.Addr,
		})
	}
	return g
}

// EndHold resumes the garbage collection that a forced recovery suspended, so that detached and
// quarantined data may be removed. Call it once that data is no longer needed. epoch is the newest
// recovery that the operator has reviewed, from Cluster.Recoveries. Later recoveries keep it
// suspended.
func (n *Node) EndHold(ctx context.Context, epoch uint64) error {
	p, err := n.servingAsMember(ctx, "Node.EndHold")
	if err != nil {
		return err
	}
	return p.meta.EndHold(ctx, epoch)
}

// membersOf returns the survivors of a recovery, for a node without metadata.
func membersOf(r *membership.Recovered) []metastore.Member {
	var members []metastore.Member
	for _, m := range r.Members {
		members = append(members, metastore.Member{Node: m.Node, Name: m.Name, Replica: m.Replica, Addr: m.Addr})
	}
	return members
}

// EpochFencedError reports that the cluster has moved to a newer recovery epoch than this
// node's data directory. The node stops serving, also after a restart. The outcome is Refused.
// There are two cases:
//
//	Plan is set    The recovery includes this node, whose directory may hold the only
//	               copy of some data. Call ApplyRecovery on it. Until then, Open
//	               returns a *RecoveringError.
//	Plan is zero   The recovery excluded this node, or no reachable peer knows the
//	               plan. Unless the plan includes it, the node can rejoin only with
//	               an empty directory. Tools can still read the old one.
//
// A node learns that it is fenced when it first contacts a node of the newer epoch, and then
// notifies its peers. Until then, excluded nodes may form a majority of the old epoch and serve
// as a second cluster with the same ID. Keep excluded machines off until their directories are
// wiped.
type EpochFencedError struct {
	Epoch   uint64 // the recovery epoch of this node
	Current uint64 // the cluster's recovery epoch when the node was fenced
	By      string // the peer that reported it; empty if read from the directory
	// Plan is the ID of the recovery plan for epoch Current, if that includes this node and has
	// not been applied to its directory.
	Plan [16]byte
}

func (e *EpochFencedError) Error() string {
	by := ""
	if e.By != "" {
		by = fmt.Sprintf(" (reported by %q)", e.By)
	}

	if e.Plan != ([16]byte{}) {
		return fmt.Sprintf("stele: not recovered: the forced recovery to epoch %d includes this node, whose directory is in epoch %d%s: "+
			"apply plan %x to it, and do not empty it, because it may hold the only copy of some data",
			e.Current, e.Epoch, by, e.Plan)
	}
	return fmt.Sprintf("stele: fenced: the cluster moved to recovery epoch %d without this node, whose directory is in epoch %d%s; "+
		"if the recovery plan includes this node, apply it to the directory; otherwise the node can rejoin only with an empty one",
		e.Current, e.Epoch, by)
}

// Unwrap makes the error match ErrRefused.
func (e *EpochFencedError) Unwrap() error { return ErrRefused }

// stopWhenFenced waits until the node is fenced and then stops it. The network has already blocked
// its traffic. stopWhenFenced records the fence in the directory, so that it survives a restart, and
// notifies the peers of the old epoch.
func (n *Node) stopWhenFenced() {
	f, ok := n.net.WaitFenced(n.ctx)
	if !ok {
		return
	}

	err := (*EpochFencedError)(&f)
	n.fail(err)
	if p := n.parts.Load(); p != nil {
		p.host.Abort()
	}

	id := n.store.Identity()
	id.Fenced = err.Current
	if err.Plan != ([16]byte{}) {
		id.Recovering = storage.Recovering{Epoch: err.Current, Plan: err.Plan}
	}
	if n.store.SetIdentity(id) != nil {
		n.log.Error("cannot record in the data directory that the node is fenced; it may start unfenced")
	}

	n.net.AnnounceEpoch(n.ctx, err.Current)
}
