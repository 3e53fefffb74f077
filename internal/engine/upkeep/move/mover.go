// Package move carries out replica moves and transfers to preferred leaders.
package move

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// moveEvery is how often a leader checks a waiting move.
	moveEvery = 200 * time.Millisecond
	// A move that only adds a replica is checked every hurryEvery during its first hurryFor, because a small
	// partition needs only a few round trips. Other moves may transfer leadership, which pauses writes.
	hurryEvery = 10 * time.Millisecond
	hurryFor   = time.Second
	// moveTry is the timeout of one step of a move.
	moveTry = 10 * time.Second
	// transferPause is the pause after a failed leadership transfer, as a multiple of its duration.
	// The partition takes no writes during a transfer.
	transferPause = 3
	// lostAfter is how long a destination may be dead before the move is canceled. It counts from
	// when this process saw the node marked dead, so neither a clock jump nor a new leader shortens
	// it. A paused process restarts the count, since it may have missed the node's return. See also awaitFor.
	lostAfter = 2 * time.Minute
	// deadEvery is the longest interval between checks of dead members. A gap over pausedAfter
	// means that the process was paused; a pass alone may take moveTry twice.
	deadEvery   = 5 * time.Second
	pausedAfter = 2*moveTry + 2*deadEvery
	// deadAfter is how long a member is unreachable before it counts as dead. It equals the
	// default timeout for marking a member dead.
	deadAfter = 30 * time.Second
)

// Mover carries out the moves of the partitions that this node leads. It is level-triggered:
// each pass compares the metadata's target with the group's configuration, and takes one step
// (stepOf) for each partition, concurrently. Its goroutine owns the unexported fields, and a
// running step owns its moveWork.
type Mover struct {
	Env        *local.Env
	NoHandBack bool                           // disables transfers to preferred leaders
	Briefs     *status.Briefs                 // may be nil
	Stores     atomic.Pointer[ext.StoreMeter] // nil until the node runs stores
	// OnProgress is called before each step, concurrently for different partitions.
	OnProgress func(r *local.Replica, phase Phase, why string, missing storage.Index)
	// OnPass is called after each pass over the moves, with the partitions that it worked on.
	OnPass func(led map[wire.Address]bool)

	Moved, MovesCancelled, HandedBack atomic.Uint64

	works  map[wire.Address]*moveWork
	dead   map[storage.NodeID]time.Time // when this process first saw each node dead
	looked time.Time                    // last check of dead members
	failed map[wire.Address]time.Time   // last failed transfer to the preferred leader

	lastHandBack time.Time
	flaps        standing.Flaps // among the preferred leaders of the partitions that this node leads

	watch watchList

	deadFor atomic.Pointer[map[storage.NodeID]time.Duration] // copy of the map dead, for DeadFor

	steps  sync.WaitGroup
	led    sync.Map // wire.Address to progress, of the moves in works
	blamed struct {
		sync.Mutex
		nodes map[storage.NodeID]blame
	}
}

// moveWork is what a leader remembers between the steps of a move: the ID of a configuration
// change, and how fast the new replica catches up. Losing it is harmless.
type moveWork struct {
	r      *local.Replica
	follow [2]rounds     // of the replicas that the move adds
	commit storage.Index // commit index at the previous step
	change string
	id     raftlog.ChangeID
	err    string      // of the last step that failed
	stuck  time.Time   // since when the move is known to be marked stuck, and does not await its destination
	busy   atomic.Bool // a step is running

	begun      time.Time // monotonic; when this leader first saw the move
	copied     time.Time // monotonic; when a new replica first caught up, or zero
	transferAt time.Time // monotonic; the earliest time for another leadership transfer
}

// hurries reports whether the move is checked every hurryEvery.
func (w *moveWork) hurries() bool {
	target := w.r.Where().Target
	return target.Adds() && target.Remove == 0 && time.Since(w.begun) < hurryFor
}

// copiedFor returns the time since a new replica first caught up, or 0 if none has.
func (w *moveWork) copiedFor() time.Duration {
	if w.copied.IsZero() {
		return 0
	}
	return time.Since(w.copied)
}

// Run runs until the manager is closed.
func (mv *Mover) Run() {
	mv.works = map[wire.Address]*moveWork{}
	mv.failed = map[wire.Address]time.Time{}
	mv.flaps = standing.Flaps{}
	defer mv.steps.Wait()
	clock.Loop(mv.Env.Life, mv.Env.Meta.CaughtUp(), func() clock.Wake {
		_, changed := mv.Env.Meta.Watch()
		led := mv.watch.changed.Wait()
		return clock.Wake{After: mv.pass(), On: changed, Or: led}
	})
}

// pass takes one step for every partition that needs one. It returns the longest wait until the
// next pass, or 0 for no limit.
func (mv *Mover) pass() time.Duration {
	mv.noteDead()

	var next time.Duration
	led := map[wire.Address]bool{}
	var begun []chan struct{}
	for _, r := range mv.leading() {
		if (r.Where().Target == nil && !r.Lead.Load().Learners) || mv.rests(r) {
			continue
		}
		led[r.Address] = true
		next = cmp.Or(next, moveEvery)

		w := mv.works[r.Address]
		if w != nil && w.busy.Load() {
			continue
		}
		if w == nil || w.r != r {
			w = &moveWork{r: r, commit: r.Group.Status().Commit, begun: time.Now()}
			mv.works[r.Address] = w
		}
		if w.hurries() {
			next = hurryEvery
		}

		done := make(chan struct{})
		begun = append(begun, done)
		w.busy.Store(true)
		mv.steps.Go(func() {
			defer close(done)
			defer w.busy.Store(false)
			mv.step(w)
		})
	}
	mv.await(begun)

	for a, w := range mv.works {
		if w.busy.Load() {
			next = cmp.Or(next, moveEvery)
		} else if !led[a] {
			delete(mv.works, a)
			mv.led.Delete(a)
		}
	}
	mv.OnPass(led)

	if due := mv.handBack(); due > 0 && (next == 0 || due < next) {
		next = due
	}
	if len(mv.dead) > 0 && (next == 0 || deadEvery < next) {
		next = deadEvery
	}
	return next
}

// await waits for steps, but briefly: one that hangs must not delay other partitions.
func (mv *Mover) await(steps []chan struct{}) {
	if len(steps) == 0 {
		return
	}
	limit := time.NewTimer(moveEvery / 2)
	defer limit.Stop()
	for _, done := range steps {
		select {
		case <-done:
		case <-limit.C:
			return
		}
	}
}

// leading returns the watched replicas that lead a live topic, after refreshing their
// placement.
func (mv *Mover) leading() []*local.Replica {
	var all []*local.Replica
	for _, r := range mv.watched() {
		if r.Lead.Load().Role == raftlog.RoleLeaderActive && !r.Ending.Load() {
			all = append(all, r)
		}
	}
	return slices.DeleteFunc(all, func(r *local.Replica) bool { return !mv.refresh(r) })
}

// refresh updates r's placement from the metadata. It returns false if the topic is deleted.
func (mv *Mover) refresh(r *local.Replica) bool {
	t, err := mv.Env.Meta.TopicByIncarnation(r.Incarnation)
	if err != nil || !t.State.Kept() || uint(r.Partition) >= uint(len(t.Partitions)) {
		return false
	}
	r.Relocate(&t.Partitions[r.Partition])
	return true
}

// noteDead updates how long each node has continuously been seen dead.
func (mv *Mover) noteDead() {
	now := mv.Env.Clock.Now() // not time.Now, so that a test can imitate a pause

	// A paused process may have missed a node's return. Without a metadata leader, no return is recorded either.
	if now.Sub(mv.looked) > pausedAfter {
		mv.dead = nil
	}
	if leader, _ := mv.Env.Meta.Leader(); leader != 0 {
		mv.looked = now
	}

	dead := map[storage.NodeID]time.Time{}
	for _, m := range mv.Env.Meta.Members() {
		if !m.Liveness.Down() {
			continue
		}

		since := now
		if !m.Liveness.Dead {
			since = now.Add(deadAfter) // it is only unreachable so far
		}
		if known, ok := mv.dead[m.Node]; ok && known.Before(since) {
			since = known
		}
		dead[m.Node] = since
	}
	mv.dead = dead

	deadFor := make(map[storage.NodeID]time.Duration, len(dead))
	for node, since := range dead {
		deadFor[node] = now.Sub(since)
	}
	mv.deadFor.Store(&deadFor)
}

// DeadFor returns how long this process has continuously seen a node marked dead, as
// of the last pass. For one that is only unreachable, it starts at -deadAfter. It is safe
// for concurrent use.
func (mv *Mover) DeadFor(node storage.NodeID) time.Duration {
	d, _ := mv.isDead(node)
	return d
}

func (mv *Mover) isDead(node storage.NodeID) (d time.Duration, dead bool) {
	if known := mv.deadFor.Load(); known != nil {
		d, dead = (*known)[node]
	}
	return d, dead && d >= 0
}

// step takes the next step of one move. It rechecks any action after a linearizable read,
// because another leader may already have finished or canceled the move.
func (mv *Mover) step(w *moveWork) {
	ctx, cancel := clock.CancelAfter(mv.Env.Life, moveTry)
	defer cancel()
	now := mv.Env.Clock.Now() // as in noteDead
	defer func() { w.commit = w.r.Group.Status().Commit }()

	place := w.r.Where()
	next := stepOf(mv.facts(w, place, now))
	if next.step == stepNone {
		return
	}

	missing := max(w.follow[0].missing, w.follow[1].missing)
	mv.led.Store(w.r.Address, progress{
		moveID:  moveID{place.Group, place.Generation},
		phase:   next.phase,
		missing: missing,
	})
	mv.OnProgress(w.r, next.phase, next.why, missing)
	if next.step == stepWait && next.phase == phaseFills && w.hurries() {
		promptFollowers(ctx, w.r)
	}
	if next.step == stepWait || (next.step == stepTransfer && time.Now().Before(w.transferAt)) {
		return
	}

	err := mv.Env.Meta.Barrier(ctx)
	if err == nil && mv.refresh(w.r) && w.r.Leads() {
		place = w.r.Where()
		if place.Target != nil && !place.Target.Adds() {
			// A deposed leader would mistake a newly added replica for the removed one.
			_, err = w.r.Group.ReadIndex(ctx)
		}
		if again := stepOf(mv.facts(w, place, now)); err == nil && again.step == next.step {
			err = mv.take(ctx, w, place, again)
		}
	}

	text := ""
	if err != nil {
		text = err.Error()
	}
	if err != nil && text != w.err && mv.Env.Life.Err() == nil {
		w.r.Logger(mv.Env.Logger).Info("replica move step failed; will retry",
			zap.Stringer("step", next.step),
			zap.String("why", next.why),
			zap.Error(err))
	}
	w.err = text
}

// promptFollowers makes a leader with several voters send a heartbeat now. Only the response to a heartbeat
// shows that a new replica has installed its copy, and the regular one takes longer than a small copy does.
func promptFollowers(ctx context.Context, r *local.Replica) {
	ctx, cancel := clock.CancelAfter(ctx, moveEvery)
	defer cancel()
	_, _ = r.Group.ReadIndex(ctx) // if it fails, the regular heartbeat follows
}

// take carries out one step of a move.
func (mv *Mover) take(ctx context.Context, w *moveWork, place metastore.Partition, next nextStep) error {
	switch next.step {
	case stepChange:
		next.change.ID = w.changeID(&next.change, mv.Env.Rand)
		return w.r.Group.ChangeMembers(ctx, next.change)
	case stepTransfer:
		began := time.Now()
		err := w.r.Group.TransferLeadership(ctx, next.to)
		now := time.Now()
		if err != nil {
			w.transferAt = now.Add(transferPause * now.Sub(began))
		}
		return err
	case stepPause, stepResume:
		return mv.Env.Meta.SetMoveWaits(ctx, moveOf(w.r, place), next.step == stepPause)
	case stepKeepOne:
		move := moveOf(w.r, place)
		move.Target.Add.Replica = next.to
		w.follow = [2]rounds{} // the survivor may change its position
		return mv.Env.Meta.SetMoveWaits(ctx, move, false)
	}
	return mv.endMove(ctx, w, place, next)
}

// moveOf returns the move of r, which has the placement place.
func moveOf(r *local.Replica, place metastore.Partition) metastore.Move {
	return metastore.Move{
		Incarnation: r.Incarnation,
		Partition:   r.Partition,
		Group:       place.Group,
		Generation:  place.Generation,
		Target:      *place.Target,
	}
}

// endMove records in the metadata that a move is finished or canceled.
func (mv *Mover) endMove(ctx context.Context, w *moveWork, place metastore.Partition, next nextStep) error {
	move := moveOf(w.r, place)
	if next.removed != 0 {
		move.Target.Remove = next.removed
	}

	var err error
	count := &mv.Moved
	if next.step == stepFinish {
		err = mv.Env.Meta.FinishMove(ctx, move)
	} else {
		count = &mv.MovesCancelled
		err = mv.Env.Meta.CancelMove(ctx, move)
	}
	if err == nil {
		count.Add(1)
		w.r.Logger(mv.Env.Logger).Info("replica move ended",
			zap.String("to", local.NameOf(mv.Env.Meta, place.Target.Add.Node)),
			zap.Stringer("how", next.phase),
			zap.String("why", next.why))
	}
	return err
}

// changeID returns an ID for ch that stays the same across retries of the same change.
func (w *moveWork) changeID(ch *raftlog.Change, rand func() uint64) raftlog.ChangeID {
	if change := fmt.Sprint(ch.Learners, ch.Voters, ch.Remove); change != w.change {
		w.change = change
		for i := 0; i < len(w.id); i += 8 {
			binary.LittleEndian.PutUint64(w.id[i:], rand())
		}
	}
	return w.id
}

// facts collects the state of a move and its raft group, from which stepOf chooses the next step.
// It also records in w since when the move is stuck, and how far the new replica has caught up.
func (mv *Mover) facts(w *moveWork, place metastore.Partition, now time.Time) *moveFacts {
	s := w.r.Group.Status()
	if !s.Role.IsLeader() {
		// Only the leader has steps to take. Given safe and no target, stepOf returns none.
		return &moveFacts{self: s.Replica, safe: true}
	}

	f := &moveFacts{
		self:   s.Replica,
		conf:   s.Conf,
		safe:   s.ConfSafe && !s.ConfPending,
		target: place.Target,
	}
	for _, r := range s.Unsettled {
		if !mv.givenUp(local.NodeOf(place, r)) {
			f.unsettled = append(f.unsettled, r)
		}
	}

	added := addedBy(place.Target)
	for _, r := range s.Conf.Learners {
		if !slices.Contains(added, r) && mv.Env.Meta.ReplicaDead(place.Group, r) {
			f.orphans = append(f.orphans, r)
		}
	}

	if place.Target == nil || !place.Target.Stuck {
		w.stuck = time.Time{}
	} else if w.stuck.IsZero() {
		w.stuck = now
	}

	if place.Target == nil {
		return f
	}

	copies := mv.copies()
	f.storeLoading = mv.awaitsStore(w.r, place, copies)
	if !place.Target.Adds() {
		f.removal = mv.removalFacts(w, place, &s)
		return f
	}

	to, _ := mv.Env.Meta.Member(place.Target.Add.Node)
	f.replacesLost = to.Liveness.Replaces != 0 && to.Liveness.Replaces == local.NodeOf(place, place.Target.Remove)

	successorHasSpace := false
	presentTicks := mv.Env.PresentTicks()
	caughtUp := 0
	for _, p := range s.Progress {
		responding := p.SinceContact >= 0 && p.SinceContact <= presentTicks // negative without any contact in this term
		if p.Replica == place.Target.Remove && responding {
			f.contested = f.replacesLost
		}
		switch i := slices.Index(added, p.Replica); {
		case i >= 0:
			follow := &w.follow[i]
			follow.election, _ = mv.Env.Host.ElectionTimeout()
			follow.observe(now, p.Match, s.Last)
			if follow.caughtUp() && responding {
				caughtUp++
			}
		case p.Replica == s.Replica: // the leader is not its own successor
		default:
			if slices.Contains(s.Conf.Voters, p.Replica) && responding {
				f.successor = true
				successorHasSpace = successorHasSpace || mv.liveness(local.NodeOf(place, p.Replica)).Impairment != metastore.DiskFull
			}
		}
	}
	f.caughtUp = caughtUp == len(added)
	f.declined = f.successor && !successorHasSpace

	if caughtUp > 0 && w.copied.IsZero() {
		w.copied = time.Now()
	}
	f.needsPair = mv.needsPair(w.r, place, w.copiedFor())
	f.unproven = mv.unproven(place.Target)

	var notLost []storage.ReplicaID
	for _, a := range place.Target.Added() {
		// To await one replica of a pair would keep the vote from the other, once that has caught up.
		holdsUpOther := len(added) == 2 && caughtUp > 0
		state := mv.destination(a.Node)
		if !holdsUpOther && slices.Contains(s.Conf.Learners, a.Replica) && mv.awaits(w.r, place, a.Node, copies) {
			state = destinationDead
			w.stuck = now // after its return, the destination needs time to show progress
		}
		if state <= destinationDead {
			notLost = append(notLost, a.Replica)
		}
		f.destination = max(f.destination, state)
	}
	f.survivor = survivorOf(notLost, s.Progress)
	if f.destination == destinationAlive && place.Target.Stuck && now.Sub(w.stuck) >= lostAfter {
		f.destination = destinationStuck
	}
	if yields(place, copies) {
		f.destination = destinationYields
	}
	return f
}

// givenUp reports whether a node is dead and draining. It may have lost its disk and never
// learn of a change, so waiting for it would block even the move that replaces its replica. It
// counts as the one disk whose loss is tolerated.
func (mv *Mover) givenUp(node storage.NodeID) bool {
	m, ok := mv.Env.Meta.Member(node)
	return ok && m.Liveness.Dead && m.Liveness.Draining()
}

// destination returns the state of a move's destination as of this pass.
func (mv *Mover) destination(node storage.NodeID) destination {
	m, ok := mv.Env.Meta.Member(node)
	switch {
	case !ok || m.Liveness.Draining():
		return destinationLeaving
	case !m.Liveness.Dead:
		return destinationAlive
	case mv.DeadFor(node) < lostAfter:
		return destinationDead
	}
	return destinationLost
}
