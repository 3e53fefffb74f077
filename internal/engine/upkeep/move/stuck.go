package move

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// The metadata leader watches all moves, because a partition without a leader cannot report its
// own.
//
//	no progress for 30 s     the move is marked stuck and frees its slot
//	a known obstacle         the same, at the next poll; see obstructed
//	progress after all       the mark is cleared
//	marked for 2 min         the partition's leader takes the new replica out of the group
//	                         and then cancels the move, which is planned again
//
// Only the group can tell that the new replica has no vote, so the target stays until then.
const (
	pollEvery   = 5 * time.Second
	pollTimeout = 2 * time.Second
	stuckAfter  = 6 // polls
	// maxSetbacks is how often a copy may fall back without then getting further than ever.
	maxSetbacks = 3
	// blameFor is how long a destination is avoided after a move to it got stuck.
	blameFor = 10 * time.Minute
)

// MethodProgress asks a node about the moves that it takes part in. The request is
// empty. The body of the response is, in unsigned varints:
//
//	count | count x { group | generation | phase | missing | copied }
const MethodProgress = "topic.moves"

// progress is what one node knows of a move.
type progress struct {
	moveID
	phase   Phase         // 0 unless the node leads the partition
	missing storage.Index // entries that the new replica lacks, if phase is set
	copied  uint64        // rises while the new replica receives its log, waits for a busy sender or loads its store
}

type moveID struct {
	group      storage.GroupID
	generation uint64
}

func encodeProgress(all []progress) []byte {
	b := binary.AppendUvarint(nil, uint64(len(all)))
	for _, p := range all {
		for _, v := range []uint64{uint64(p.group), p.generation, uint64(p.phase), uint64(p.missing), p.copied} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

func decodeProgress(b []byte) (all []progress, err error) {
	d := codec.NewDecoder(b, wire.Malformed("move progress response"))
	for range d.Count(5) {
		id := moveID{storage.GroupID(d.Uvarint()), d.Uvarint()}
		all = append(all, progress{id, Phase(d.UvarintMax(math.MaxUint8)), storage.Index(d.Uvarint()), d.Uvarint()})
	}
	return all, d.End()
}

// Progress returns the body of the response to MethodProgress. It is safe for
// concurrent use.
func (mv *Mover) Progress() []byte {
	var all []progress
	for _, m := range mv.Env.Meta.Moves() {
		r := mv.Env.Replicas.Get(wire.Address{Incarnation: m.Incarnation, Partition: m.Partition})
		if r == nil {
			continue
		}
		id := moveID{m.Group, m.Generation}
		if slices.Contains(addedBy(&m.Target), r.ID) {
			copied := uint64(r.Copied.Load()) + mv.storeLoaded(r) + r.Queued.Load()
			all = append(all, progress{moveID: id, copied: copied})
		}
		if p, ok := mv.led.Load(r.Address); ok && p.(progress).moveID == id {
			all = append(all, p.(progress))
		}
	}
	return encodeProgress(all)
}

// best is the furthest state that a move has reached. Only exceeding it counts as progress, so
// a move that keeps restarting makes none, once it has used up maxSetbacks.
type best struct {
	progress
	idle     int    // polls since the last progress
	peak     uint64 // the most that was ever copied
	setbacks int    // since then
}

// observe takes the reports of one poll and reports whether they show progress.
func (b *best) observe(reports []progress) (advanced bool) {
	for _, p := range reports {
		// After a restart, a receiver can take long to verify what it has and to copy what it has lost.
		if p.copied > 0 && p.copied < b.copied && b.setbacks < maxSetbacks {
			b.copied = p.copied
			b.setbacks++
		}
		if p.copied > b.peak {
			b.peak = p.copied
			b.setbacks = 0
		}

		if p.copied > b.copied {
			// The leader's log has grown during the copy, so start counting missing entries anew.
			b.copied = p.copied
			b.missing = math.MaxUint64
			advanced = true
		}
		if p.phase != 0 && p.phase != phaseCancelled && (p.phase > b.phase || p.missing < b.missing) {
			b.phase = max(b.phase, p.phase)
			b.missing = p.missing
			advanced = true
		}
	}
	b.idle++
	if advanced {
		b.idle = 0
	}
	return advanced
}

// sumCopies returns the reports of a move with one count of what was copied. The two destinations of a pair
// count separately, and the lower count would look like a setback.
func sumCopies(reports []progress) []progress {
	sums := make([]progress, 1, len(reports)+1)
	for _, p := range reports {
		sums[0].copied += p.copied
		p.copied = 0
		sums = append(sums, p)
	}
	return sums
}

// blame counts the recent moves to a node that got stuck.
type blame struct {
	moves int
	last  time.Time
}

// StuckMoves returns how many moves to each node have got stuck recently, as seen by
// this node while it led the metadata. It is safe for concurrent use.
func (mv *Mover) StuckMoves() map[storage.NodeID]int {
	mv.blamed.Lock()
	defer mv.blamed.Unlock()
	now := time.Now()
	counts := map[storage.NodeID]int{}
	maps.DeleteFunc(mv.blamed.nodes, func(_ storage.NodeID, b blame) bool { return now.Sub(b.last) > blameFor })
	for node, b := range mv.blamed.nodes {
		counts[node] = b.moves
	}
	return counts
}

func (mv *Mover) blame(node storage.NodeID) {
	mv.blamed.Lock()
	defer mv.blamed.Unlock()
	if mv.blamed.nodes == nil {
		mv.blamed.nodes = map[storage.NodeID]blame{}
	}
	mv.blamed.nodes[node] = blame{mv.blamed.nodes[node].moves + 1, time.Now()}
}

// Watch marks stuck moves while this node leads the metadata. It runs until the
// manager is closed.
func (mv *Mover) Watch() {
	env := mv.Env
	var known map[moveID]*best
	election, _ := env.Host.ElectionTimeout()
	clock.Loop(env.Life, env.Meta.CaughtUp(), func() clock.Wake {
		if leader, elected := env.Meta.Leader(); leader != env.Node {
			known = nil
			return clock.Wake{On: elected}
		}
		known = mv.judge(env.Meta.Moves(), known)
		return clock.Wake{After: max(pollEvery, 4*election)}
	})
}

// judge polls the moves once, sets or clears their stuck flags and returns the furthest state that
// each has reached.
func (mv *Mover) judge(moves []metastore.Move, known map[moveID]*best) map[moveID]*best {
	reports := mv.poll(moves)
	now := map[moveID]*best{}
	ctx, cancel := clock.CancelAfter(mv.Env.Life, moveTry)
	defer cancel()

	for _, m := range moves {
		id := moveID{m.Group, m.Generation}
		b, seen := known[id]
		if !seen {
			b = &best{}
		}
		now[id] = b

		advanced := b.observe(sumCopies(reports[id])) && seen
		stuck := b.idle >= stuckAfter || (m.Target.Stuck && !advanced)
		if p, ok := mv.partitionOf(m); ok && obstructed(p, mv.liveness) {
			stuck = true
		}
		if stuck == m.Target.Stuck {
			continue
		}

		log := mv.Env.Logger.With(zap.Stringer("group", m.Group), zap.String("to", local.NameOf(mv.Env.Meta, m.Target.Add.Node)))
		if stuck && b.idle == stuckAfter {
			mv.blame(m.Target.Add.Node) // before the planner can start another move
			if second := m.Target.Second.Node; second != 0 {
				mv.blame(second)
			}
		}
		if err := mv.Env.Meta.SetMoveStuck(ctx, m, stuck); err != nil {
			log.Debug("failed to update a move's stuck mark", zap.Bool("stuck", stuck), zap.Error(err))
		} else if stuck {
			log.Warn("a move is stuck", zap.Stringer("phase", b.phase))
		} else {
			log.Info("a stuck move has resumed")
		}
	}
	return now
}

// partitionOf returns the partition of a move, unless its topic is gone.
func (mv *Mover) partitionOf(m metastore.Move) (metastore.Partition, bool) {
	t, err := mv.Env.Meta.TopicByIncarnation(m.Incarnation)
	if err != nil || int(m.Partition) >= len(t.Partitions) {
		return metastore.Partition{}, false
	}
	return t.Partitions[m.Partition], true
}

// poll collects progress from the nodes that take part in moves, ignoring failed calls.
func (mv *Mover) poll(moves []metastore.Move) map[moveID][]progress {
	nodes := map[storage.NodeID]bool{}
	for _, m := range moves {
		p, _ := mv.partitionOf(m)
		for _, a := range slices.Concat(p.Replicas, m.Target.Added()) {
			nodes[a.Node] = true
		}
	}

	reports := map[moveID][]progress{}
	for _, body := range mv.callAll(nodes, MethodProgress, mv.Progress, pollTimeout) {
		all, err := decodeProgress(body)
		if err != nil {
			continue
		}
		for _, p := range all {
			reports[p.moveID] = append(reports[p.moveID], p)
		}
	}
	return reports
}

// callAll sends an empty request to the nodes concurrently, and returns the bodies of their responses,
// with nil for a failed call. local responds for this node.
func (mv *Mover) callAll(nodes map[storage.NodeID]bool, method string, local func() []byte, limit time.Duration) map[storage.NodeID][]byte {
	ctx, cancel := clock.CancelAfter(mv.Env.Life, limit)
	defer cancel()

	var mu sync.Mutex
	var calls sync.WaitGroup
	bodies := map[storage.NodeID][]byte{}
	for node := range nodes {
		calls.Go(func() {
			var body []byte
			if node == mv.Env.Node {
				body = local()
			} else {
				body, _ = mv.Env.Peers.Call(ctx, node, method, nil)
			}

			mu.Lock()
			defer mu.Unlock()
			bodies[node] = body
		})
	}
	calls.Wait()
	return bodies
}
