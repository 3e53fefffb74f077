// Package gc frees the disk space of deleted topics and of replicas that moved away.
package gc

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// The reconciler detaches the replicas of deleted topics and those that moved away. The
// collector then frees their space, once it has proof:
//
//	local data                       claim to confirm          checked first
//	directory or replica of a        the incarnation is dead
//	deleted topic
//	detached replica of a topic      the replica is removed    by a linearizable read, its
//	that exists                                                group does not list it and
//	                                                           has all of its entries
//	metadata replica of the member   the replica is removed
//	that this directory was before
//
// The local metadata only selects candidates. metastore.Store.Confirm obtains the proof from a
// majority of voters, and package storage checks each removal against it. An unknown
// incarnation stays, because a forced recovery may have lost its topic. A moved replica with
// committed entries that its group lacks indicates data loss, and is held in quarantine for an
// operator (storage.QuarantinedDir.Held).
//
// The collector is level-triggered. A pass lists all local data, and tries the claims in sequence
// until maxRefusals have failed: new ones first, then the least recently tried. A claim that fails
// for its own reasons has its own backoff, so it does not starve others. A pass runs when the
// reconciler detaches something, when a backoff ends, when the metadata changes while a claim
// waits, and every Config.SweepInterval.
//
// A pass that leaves much in quarantine delays the next one. Otherwise each deletion of a topic
// would cost a listing of all that were deleted before it.
const (
	maxRefusals    = 64
	sweepPause     = time.Second // after a pass that ended at maxRefusals
	firstSweepWait = time.Second
	lastSweepWait  = time.Minute

	fewDirs    = 64               // so many directories in quarantine delay no pass
	restPerDir = time.Millisecond // for each further one; many times what it takes to list
)

// Garbage is local data that the collector may reclaim.
type Garbage struct {
	Incarnation storage.Incarnation
	// Replica is the replica to remove, or 0 for all data of a deleted topic incarnation.
	Replica   storage.ReplicaID
	Group     storage.GroupID
	Partition uint32
	End       wire.CopyEnd // the end of Replica's log
}

// Claim returns what must be confirmed before the data is removed.
func (m Garbage) Claim() metastore.Claim {
	if m.Replica != 0 {
		return metastore.ReplicaRemoved(m.Group, m.Replica)
	}
	return metastore.IncarnationDead(m.Incarnation)
}

// sweepFacts is the input of chooseGarbage.
type sweepFacts struct {
	quarantined []storage.QuarantinedDir
	replicas    []storage.ReplicaState
	dead        func(storage.Incarnation) bool // the topic was deleted
	lives       func(storage.Incarnation) bool
	removed     func(storage.GroupID, storage.ReplicaID) bool
	// unmoved holds the topics whose directories are not in quarantine yet.
	unmoved map[storage.Incarnation]bool
	first   storage.ReplicaID // see Collector.FirstReplica
}

// chooseGarbage returns the candidates for removal according to the local metadata, deleted topics
// first. It has no side effects.
func chooseGarbage(f sweepFacts) (all []Garbage) {
	asked := map[storage.Incarnation]bool{}
	addDead := func(i storage.Incarnation, ok bool) {
		if ok && !asked[i] {
			asked[i] = true
			if f.dead(i) && !f.unmoved[i] {
				all = append(all, Garbage{Incarnation: i})
			}
		}
	}

	held := map[storage.ReplicaID]bool{}
	for _, d := range f.quarantined {
		if r, ok := d.Replica(); ok && d.Held() {
			held[r] = true
		}
		if !d.Held() {
			addDead(d.Incarnation())
		}
	}

	var moved []Garbage
	for i := range f.replicas {
		st := &f.replicas[i]
		if st.Group == storage.MetadataGroup && st.Replica < f.first && f.removed(st.Group, st.Replica) {
			moved = append(moved, Garbage{Replica: st.Replica, Group: st.Group})
		}

		inc, ok := st.Incarnation()
		if st.Status != storage.ReplicaSetAside || !ok {
			continue
		}
		addDead(inc, true)

		// A held replica has entries that its group lacks, and is left to an operator.
		if f.lives(inc) && f.removed(st.Group, st.Replica) && !held[st.Replica] {
			partition, _ := st.Partition()
			end := wire.CopyEnd{Last: st.Log.LastIndex, Term: st.Log.LastTerm, Commit: max(st.Hard.Commit, st.Log.LastIndex)}
			moved = append(moved, Garbage{inc, st.Replica, st.Group, partition, end})
		}
	}
	return append(all, moved...)
}

// graceEnds returns, for each topic that has directories in quarantine, when the
// newest of them has been there for grace.
func graceEnds(dirs []storage.QuarantinedDir, grace time.Duration) map[storage.Incarnation]time.Time {
	ends := map[storage.Incarnation]time.Time{}
	for _, d := range dirs {
		if i, ok := d.Incarnation(); ok && grace > 0 && !d.Held() && d.Reason.At.Add(grace).After(ends[i]) {
			ends[i] = d.Reason.At.Add(grace)
		}
	}
	return ends
}

// topicData is what a pass has listed of one topic.
type topicData struct {
	quarantined []storage.QuarantinedDir
	detached    []storage.ReplicaID
}

// byTopic groups the quarantined directories and the detached replicas by their topics.
func byTopic(f sweepFacts) map[storage.Incarnation]topicData {
	topics := map[storage.Incarnation]topicData{}
	for _, d := range f.quarantined {
		if inc, ok := d.Incarnation(); ok {
			t := topics[inc]
			t.quarantined = append(t.quarantined, d)
			topics[inc] = t
		}
	}

	for i := range f.replicas {
		st := &f.replicas[i]
		if inc, ok := st.Incarnation(); ok && st.Status == storage.ReplicaSetAside {
			t := topics[inc]
			t.detached = append(t.detached, st.Replica)
			topics[inc] = t
		}
	}
	return topics
}

// Owner is the manager that a Collector works for.
type Owner interface {
	// HasLeft returns a nil error if a replica's group no longer needs it. With an
	// error, longer reports that the local copy has entries which the group lacks.
	HasLeft(context.Context, Garbage) (longer bool, err error)
	// Scan reports what is in quarantine, and returns the number of directories. It is called
	// before a pass removes anything, and after it.
	Scan() int
	// Kept records why data was not removed. A nil error clears the reason.
	Kept(Garbage, error)
	// Refused is called once for each distinct reason to keep data.
	Refused(Garbage, metastore.ConfirmReason, error)
	Reclaimed(Garbage, storage.Destroyed)
}

// Collector is the garbage collector. Its goroutine owns its fields.
type Collector struct {
	Env      *local.Env
	Owner    Owner
	Interval time.Duration   // maximum time between passes
	Grace    time.Duration   // how long a deleted topic stays in quarantine
	Scanned  <-chan struct{} // closed when the first pass may run
	Detached *notify.Signal  // there may be new garbage
	// FirstReplica is as in topic.Config: local replicas with lower IDs are those of a former member.
	FirstReplica storage.ReplicaID

	retries retries       // retry state of refused removals
	wait    time.Duration // backoff while no removal can be confirmed
}

// Run runs until the manager is closed. It starts after the reconciler's startup scan.
func (c *Collector) Run() {
	c.retries = retries{}
	c.Owner.Scan()
	var changed <-chan struct{}
	clock.Loop(c.Env.Life, c.Scanned, func() clock.Wake {
		news := notify.Closed(changed)
		put := c.Detached.Wait()
		_, changed = c.Env.Meta.Watch()
		again, waiting := c.pass(c.Env.Life, news)
		dirs := c.Owner.Scan()
		if !waiting {
			changed = nil
		}

		if rest := min(time.Duration(dirs-fewDirs)*restPerDir, c.Interval); rest > 0 {
			_ = clock.Sleep(c.Env.Life, rest, nil) // Loop sees the end of Life
			again = max(again-rest, time.Nanosecond)
		}
		return clock.Wake{After: again, On: put, Or: changed}
	})
}

// pass tries the removals that are due. news means that the metadata has changed. It returns the
// time until the next pass, and whether a metadata change could unblock a removal.
func (c *Collector) pass(ctx context.Context, news bool) (again time.Duration, waiting bool) {
	facts, err := c.list()
	if err != nil {
		if c.Env.Life.Err() == nil && !errors.Is(err, raftlog.ErrClosed) { // a stop closes the raft groups first
			c.Env.Logger.Warn("failed to list data for garbage collection", zap.Error(err))
		}
		return c.later(), false
	}

	all := chooseGarbage(facts)
	c.quarantineFormer(all)
	c.Owner.Scan() // after the listing, so that nothing is removed unreported
	for _, gone := range c.retries.keep(all) {
		c.Owner.Kept(gone, nil)
	}

	all, limit := c.withoutGraced(all, graceEnds(facts.quarantined, c.Grace))
	topics := byTopic(facts)
	refusals := 0
	for _, what := range c.retries.due(all, time.Now(), news) {
		if refusals == maxRefusals {
			return sweepPause, false
		}

		err := c.reclaim(ctx, what, topics[what.Incarnation])
		if c.Env.Life.Err() != nil {
			return lastSweepWait, false
		}
		if err == nil {
			delete(c.retries, what)
			c.wait = 0
			continue
		}

		refusals++
		c.note(what, err)
		own := isClaimError(err)
		c.retries.refused(what, time.Now(), own)
		if !own {
			return c.later(), true // all other removals would fail the same way
		}
	}

	c.wait = 0
	next, waiting := c.retries.next(time.Now())
	if !waiting {
		next = limit
	}
	return min(next, limit), waiting
}

// quarantineFormer moves the partition replicas of a former member to quarantine, where an operator
// can read them for as long as their removal is not confirmed.
func (c *Collector) quarantineFormer(all []Garbage) {
	former := map[storage.ReplicaID]bool{}
	for _, what := range all {
		if what.Group > storage.MetadataGroup && what.Replica < c.FirstReplica {
			former[what.Replica] = true
		}
	}
	if len(former) == 0 {
		return
	}

	why := storage.Reason{Kind: storage.ReasonMovedAway, Text: "it belonged to a member that was removed", At: c.Env.Clock.Now()}
	for _, st := range c.Env.Host.ClosedReplicas() {
		if former[st.Replica] && c.Env.Life.Err() == nil {
			_ = c.Env.Store.QuarantineReplica(st, why) // reclaim makes the same move, and reports its error
		}
	}
}

// withoutGraced drops the topics that are still in their grace period, and returns the longest
// wait for the next pass.
func (c *Collector) withoutGraced(all []Garbage, ends map[storage.Incarnation]time.Time) (due []Garbage, wait time.Duration) {
	now := c.Env.Clock.Now()
	wait = c.Interval
	for _, what := range all {
		end := ends[what.Incarnation]
		if what.Replica != 0 || !now.Before(end) {
			due = append(due, what)
			continue
		}
		c.retries.of(what).pause = 0
		c.Owner.Kept(what, raftlog.Retry(fmt.Errorf("QuarantineGrace keeps it until %s", end.UTC().Format(time.RFC3339))))
		wait = min(wait, end.Sub(now))
	}
	return due, wait
}

// later returns the backoff after a pass that failed as a whole.
func (c *Collector) later() time.Duration {
	c.wait = backoff.Next(c.wait, firstSweepWait, lastSweepWait)
	return min(c.wait, c.Interval)
}

// isClaimError reports whether err is specific to one removal, rather than a failure of this node
// or the metadata.
func isClaimError(err error) bool {
	var refused *metastore.ConfirmError
	if errors.As(err, &refused) {
		return refused.Reason == metastore.ConfirmNotSo || refused.Reason == metastore.ConfirmDissent
	}
	var version *metastore.ClusterVersionError
	return !errors.As(err, &version) && !errors.Is(err, metastore.ErrUnavailable) && !errors.Is(err, storage.ErrClosed)
}

// list returns the local data that may be garbage.
func (c *Collector) list() (sweepFacts, error) {
	states := c.Env.Host.ClosedReplicas() // an open replica is never garbage
	if states == nil {
		return sweepFacts{}, raftlog.Retry(raftlog.ErrClosed)
	}

	state := func(i storage.Incarnation) metastore.TopicState {
		t, err := c.Env.Meta.TopicByIncarnation(i)
		if err != nil {
			return 0
		}
		return t.State
	}

	// The reconciler detaches replicas and then moves their directory. Looking in topics/ first
	// finds a directory that moves meanwhile in at least one place.
	unmoved := map[storage.Incarnation]bool{}
	for _, st := range states {
		i, ok := st.Incarnation()
		if _, checked := unmoved[i]; ok && !checked && st.Status == storage.ReplicaSetAside {
			fs := c.Env.Store.FS()
			_, err := fs.Stat(fs.PathJoin(c.Env.Store.Dir(), path.Dir(st.Dir)))
			unmoved[i] = err == nil
		}
	}
	dirs, err := c.Env.Store.Quarantined()
	if err != nil {
		return sweepFacts{}, err
	}

	return sweepFacts{
		quarantined: dirs,
		replicas:    states,
		unmoved:     unmoved,
		first:       c.FirstReplica,
		removed:     c.Env.Meta.ReplicaDead,
		dead:        func(i storage.Incarnation) bool { return state(i) == metastore.TopicDeleted },
		lives: func(i storage.Incarnation) bool {
			s := state(i)
			return s.Kept() || s == metastore.TopicDeleting
		},
	}, nil
}

// reclaim has a majority of the metadata voters confirm that data is garbage, and then destroys it.
func (c *Collector) reclaim(ctx context.Context, what Garbage, listed topicData) error {
	// The metadata cannot show whether this copy has committed entries that its group has lost.
	if what.Replica != 0 && what.Group != storage.MetadataGroup {
		longer, err := c.Owner.HasLeft(ctx, what)
		if longer {
			return c.holdCopy(what, err)
		}
		if err != nil {
			return err
		}
	}

	p, err := c.Env.Meta.Confirm(ctx, what.Claim())
	if err != nil {
		return err
	}

	// A pass can be long. A directory that has arrived since its listing has had neither its report nor its grace period.
	if what.Replica == 0 {
		arrived, err := c.hasArrived(what.Incarnation, listed)
		if err != nil {
			return raftlog.Retry(err)
		}
		if arrived {
			c.Detached.Broadcast() // the next pass lists it
			return nil
		}
	}

	var got storage.Destroyed
	add := func(d storage.Destroyed) {
		got.Dirs = append(got.Dirs, d.Dirs...)
		got.Bytes += d.Bytes
		for _, k := range d.Kept {
			err = errors.Join(err, fmt.Errorf("%s is kept: %s", k.Dir, k.Reason))
		}
	}

	ids := []storage.ReplicaID{what.Replica}
	if what.Replica == 0 {
		d, e := c.Env.Store.DestroyTopic(p)
		add(d)
		err = errors.Join(err, e)
		ids = listed.detached
	}
	for _, id := range ids {
		d, e := c.Env.Host.Destroy(ctx, id, p)
		add(d)
		if !errors.Is(e, raftlog.ErrUnknownReplica) {
			err = errors.Join(err, e)
		}
	}

	c.retries.of(what).reported = ""
	c.Owner.Kept(what, nil)
	c.Owner.Reclaimed(what, got)
	if err != nil {
		return raftlog.Retry(wire.WithoutOutcome(err))
	}
	return nil
}

// hasArrived reports whether a topic has a directory in quarantine that was not listed.
func (c *Collector) hasArrived(i storage.Incarnation, listed topicData) (bool, error) {
	dirs, err := c.Env.Store.QuarantinedOf(i)
	return slices.ContainsFunc(dirs, func(d storage.QuarantinedDir) bool {
		return !slices.ContainsFunc(listed.quarantined, func(l storage.QuarantinedDir) bool { return l.Dir == d.Dir })
	}), err
}

// note reports why data is kept, once per reason.
func (c *Collector) note(what Garbage, err error) {
	c.Owner.Kept(what, err)

	var reason metastore.ConfirmReason
	key := err.Error()
	var refused *metastore.ConfirmError
	if errors.As(err, &refused) {
		reason = refused.Reason
		key = string(refused.Reason)
	}
	var version *metastore.ClusterVersionError
	if errors.As(err, &version) {
		key = "version"
	}

	retry := c.retries.of(what)
	if retry.reported == key {
		return
	}
	retry.reported = key
	c.Env.Logger.Info("cannot remove the data of a deleted topic or moved replica yet", zap.Stringer("claim", what.Claim()), zap.Error(err))
	c.Owner.Refused(what, reason, err)
}

// holdCopy quarantines a replica that has entries which its group lacks.
func (c *Collector) holdCopy(what Garbage, longer error) error {
	for _, st := range c.Env.Host.ClosedReplicas() {
		if st.Replica != what.Replica {
			continue
		}
		why := storage.Reason{Kind: storage.ReasonLonger, Text: longer.Error(), At: c.Env.Clock.Now()}
		if err := c.Env.Store.QuarantineReplica(st, why); err != nil {
			return raftlog.Retry(wire.WithoutOutcome(errors.Join(longer, err)))
		}
		c.Env.Logger.Error("moved replica has committed entries that its group lacks; holding it in quarantine", zap.Error(longer))
	}
	return longer
}
