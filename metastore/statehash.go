package metastore

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"slices"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// # State hashes
//
// All metadata replicas apply the same log, so they have the same state at each index unless a
// bug, an incompatible build or a memory error has corrupted one. Raft compares only logs, so
// such a replica looks healthy and can become leader. Hashing detects it and keeps it from
// spreading its state:
//
//	leader         commits hash(nonce) at index i
//	every replica  pins its state at exactly i and hashes it in the background
//	leader         polls the voters at i; once a majority (of both halves in a joint
//	               configuration) has one hash, commits agreed(i, nonce, hash, who)
//	every replica  compares its hash at apply; the pinned state becomes agreed, or
//	               the replica stops permanently (ErrStateDiverged)
//
// Only agreed states are sent as snapshots, and the receiver verifies the hash. A replica
// therefore always starts from a state that a majority had.
//
// # Why this is safe
//
// Assume that all voters at i run correct code and that only a minority (of each half in a
// joint configuration) is corrupt. Any two majorities overlap, so at most one hash is agreed
// for i. Every majority contains an intact replica, so that hash is the correct one.
//
//	corrupt leader              counts votes normally and commits the majority's hash;
//	                            its own state never gets a majority
//	leader's state has the      it counts votes only if they match raft's separately
//	wrong voters                stored configuration; each replica also checks the
//	                            majority against its own state at i and its raft group
//	leader cannot find a voter  it gets no majority and resigns, so that another node
//	or has the wrong epoch      counts
//	new corrupt leader gets a   it has no agreed state and sends nothing; the request
//	snapshot request            triggers the round that stops it
//	its state has a lower       it would send unverified snapshots, but the newest
//	cluster version             applied command type also implies the version; a
//	                            receiver requires a hash if either state is at version 3
//	corruption after pinning    later writes do not change a Pebble snapshot, and the
//	                            receiver hashes what it got
//	sender wrongly believes     the receiver keeps its hash of i; the agreement follows
//	its state is agreed         i in the log and is applied before the gate opens, which
//	                            stops the receiver like any diverged replica
//	resumed transfer            any node with the same agreed index may serve it, and
//	                            the hash must be the same
//	replica restarted or got a  has no hash of i, and neither votes nor compares until
//	snapshot since i            the next round, unless it replays hash(nonce)
//	lagging replica             responds later; the round times out without it
//	late or foreign response    has a different nonce, index, epoch or replica; the
//	                            cluster ID and the voters are part of the hash
//	command of an old round     names the index and nonce of its state
//	hash(nonce) within a batch  ends the batch; the state is pinned before the next
//
// # Limits
//
// If no hash has a majority (one of two, two of four, or three different ones), the correct
// state is unknown. No replica stops, no snapshot is sent, and the leader calls
// Config.OnStateSplit after every round so that the operator can decide. Neither side can get
// data destroyed meanwhile (see confirm.go).
//
// If a majority is corrupt in the same way, the intact replicas stop. Until a corrupt leader is
// detected, the results that it returns, such as rejections and placements, come from its own
// state. Corruption of only the in-memory catalog is not detected and lasts until a restart.
//
// A diverged replica records that fact and cannot be reopened. The operator moves its directory
// away, and the node rejoins as if its disk had been replaced.
//
// # Costs
//
// A snapshot requires a current or recent agreement. Each replica keeps its latest agreed state
// and the log after it, so a leader can serve it even when it cannot commit. That state is lost
// on restart. If a restarted leader's only possible majority partner needs a snapshot, both
// wait for a third voter or a forced recovery. The alternative would be to send an unverified
// state.
//
// A pinned state costs at most one extra copy of the data overwritten since.
//
// All this applies from cluster version 3. Below it, snapshots are not verified.

// digestVersion is the version of the hash input format.
const digestVersion = 1

// digest is the hash of the replicated state at one index. It covers all keys of the state in
// order, including the applied index, term and configuration. It excludes node-local keys.
type digest [sha256.Size]byte

// digester computes a digest; format.go specifies its input.
type digester struct {
	h hash.Hash
	n uint64
	b []byte
}

func newDigester() *digester {
	d := &digester{h: sha256.New()}
	_, _ = d.h.Write([]byte{digestVersion}) // never fails
	return d
}

func (d *digester) add(key, value []byte) {
	d.n++
	d.b = appendUint(d.b[:0], uint64(len(key)))
	_, _ = d.h.Write(d.b)
	_, _ = d.h.Write(key)
	d.b = appendUint(d.b[:0], uint64(len(value)))
	_, _ = d.h.Write(d.b)
	_, _ = d.h.Write(value)
}

func (d *digester) sum() digest {
	_, _ = d.h.Write(binary.BigEndian.AppendUint64(nil, d.n))
	return digest(d.h.Sum(nil))
}

const (
	hashSlice = 256 << 10 // bytes hashed between pauses
	hashRate  = 64 << 20  // bytes per second
)

// digestOf hashes one copy of the state in slices of hashSlice bytes. It calls pace between
// slices and stops if pace returns an error.
func digestOf(db *database, r pebble.Reader, generation uint32, pace func(bytes int) error) (digest, error) {
	d := newDigester()
	first := stateKey(generation, nil)
	end := prefixEnd(stateKey(generation, nil))

	for {
		var size int
		var last []byte
		err := db.run(func() error {
			return scanRange(r, first, end, func(key, value []byte) error {
				d.add(key, value)
				size += len(key) + len(value)
				if size < hashSlice {
					return nil
				}
				last = slices.Clone(key)
				return errStopScan
			})
		})
		if err == nil {
			return d.sum(), nil
		}
		if err != errStopScan {
			return digest{}, err
		}

		if err := pace(size); err != nil {
			return digest{}, err
		}
		first = append(stateKey(generation, last), 0) // the smallest key after last
	}
}

// hashedState is the state pinned for a hashState command.
type hashedState struct {
	at       applied
	nonce    [16]byte
	received bool // received as a snapshot; matches any nonce
	held     *heldSource

	// hashes.mu guards the remaining fields. sum and err are immutable once done is closed.
	done     chan struct{} // closed when sum or err is set
	sum      digest
	err      error        // why hashing failed
	agreed   *stateAgreed // set if the agreement arrived before the local hash
	gone     bool         // no longer awaits agreement
	hashing  bool
	agreedAt time.Time
}

func (c *hashedState) is(index raftlog.Index, nonce [16]byte) bool {
	return c.at.Index == index && (c.received || c.nonce == nonce)
}

// hashes tracks the states that await agreement and the latest agreed state.
//
// Each candidate and the agreed state hold one reference to their source. The agreed state's
// hash is complete and equals the majority's.
type hashes struct {
	store *Store
	work  chan struct{} // signals that there may be a state to hash
	want  chan struct{} // requests a round

	mu struct {
		sync.Mutex
		candidates []*hashedState // oldest first, at most maxCandidates
		agreed     *hashedState   // nil if there was none since Open
		changed    notify.Signal  // broadcast on every change
		lastRound  time.Time      // when the last hashState command was applied or the last round began
		idle       time.Time      // no on-demand round starts before this time
		trims      int            // log trims held back by the current agreed state
		stats      StateHashStats
	}
}

// maxCandidates limits the pinned states that await agreement on their hash: one being hashed
// and one waiting. A third evicts the oldest.
const maxCandidates = 2

func newHashes(s *Store) *hashes {
	h := &hashes{store: s, work: make(chan struct{}, 1), want: make(chan struct{}, 1)}
	// Start the first round after a tenth of the interval.
	h.mu.lastRound = time.Now().Add(-s.config.StateHashInterval + s.config.StateHashInterval/10)
	h.mu.stats.Rounds = map[StateHashOutcome]uint64{}
	return h
}

func (h *hashes) changedLocked() {
	h.mu.changed.Broadcast()
}

// begin pins the state after a hashState command. The apply goroutine calls it inside
// database.run.
func (h *hashes) begin(nonce [16]byte) {
	src, err := h.store.machine.sourceInRun()
	var held *heldSource
	if err == nil {
		held, err = h.store.sources.hold(src)
	}
	if err != nil {
		h.store.config.Logger.Warn("cannot pin the metadata for hashing", zap.Error(err))
		return
	}
	h.add(&hashedState{at: src.at, nonce: nonce, held: held, done: make(chan struct{})})
}

func (h *hashes) add(c *hashedState) {
	h.mu.Lock()
	var drop []*hashedState
	for len(h.mu.candidates) >= maxCandidates {
		drop = append(drop, h.dropLocked(0)...)
	}
	h.mu.candidates = append(h.mu.candidates, c)
	h.mu.lastRound = time.Now()
	h.changedLocked()
	h.mu.Unlock()

	h.release(drop)
	notify.Wake(h.work)
}

// dropLocked removes the ith state that awaits agreement, and returns it if the caller must
// unpin it.
func (h *hashes) dropLocked(i int) []*hashedState {
	c := h.mu.candidates[i]
	h.mu.candidates = slices.Delete(h.mu.candidates, i, i+1)
	c.gone = true
	if c.hashing {
		return nil // the hashing goroutine releases it
	}
	return []*hashedState{c}
}

func (h *hashes) release(all []*hashedState) {
	for _, c := range all {
		h.store.sources.forget(c.held)
	}
}

// run hashes pinned states until the store is closed.
func (h *hashes) run() {
	for {
		c := h.next()
		if c == nil {
			select {
			case <-h.store.lifetime.Done():
				return
			case <-h.work:
			}
			continue
		}

		sum, err := digestOf(c.held.db, snapshotOf(c.held.source), c.held.generation, func(bytes int) error { return h.pace(c, bytes) })
		h.hashed(c, sum, err)
	}
}

func (h *hashes) next() *hashedState {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.mu.candidates {
		if !notify.Closed(c.done) {
			c.hashing = true
			return c
		}
	}
	return nil
}

var errHashAbandoned = errors.New("metastore: state hash is no longer needed")

// pace throttles hashing so that it does not monopolize a core or the disk.
func (h *hashes) pace(c *hashedState, bytes int) error {
	h.mu.Lock()
	gone := c.gone
	h.mu.Unlock()
	if gone {
		return errHashAbandoned
	}
	if clock.Sleep(h.store.lifetime, time.Duration(bytes)*time.Second/hashRate, nil) != nil {
		return ErrClosed
	}
	return nil
}

// hashed records the result of hashing c, and compares it if the agreement has already arrived.
func (h *hashes) hashed(c *hashedState, sum digest, err error) {
	h.mu.Lock()
	c.sum = sum
	c.err = err
	c.hashing = false
	close(c.done)
	h.changedLocked()
	a := c.agreed
	gone := c.gone
	h.mu.Unlock()

	switch {
	case gone:
		h.release([]*hashedState{c})
	case a != nil:
		if err := h.settle(c, a); err != nil {
			h.store.machine.stop(err)
			h.store.fail(err)
		}
	}
}

// agree processes a stateAgreed command after its batch is committed. An error means that this
// replica has diverged and must apply nothing more.
func (h *hashes) agree(a *stateAgreed) error {
	h.mu.Lock()
	i := slices.IndexFunc(h.mu.candidates, func(c *hashedState) bool { return c.is(a.Index, a.Nonce) })
	if i < 0 {
		h.mu.Unlock()
		return nil // hashState was applied before a restart, covered by a snapshot, or not hashed
	}

	// This agreement supersedes the candidates of earlier rounds.
	c := h.mu.candidates[i]
	var drop []*hashedState
	for range i {
		drop = append(drop, h.dropLocked(0)...)
	}

	settled := false
	if majorityOf(a.Who, c.at.Conf) || h.store.isMajorityNow(a.Who) {
		settled = notify.Closed(c.done)
		if !settled {
			c.agreed = a // hashed compares it once the local hash is complete
		}
	} else {
		h.store.config.Logger.Error("ignoring a metadata hash agreement that is not from a majority of the known voters",
			zap.Uint64("index", uint64(a.Index)), zap.Stringers("who", a.Who), zap.Stringers("voters", c.at.Conf.Voters))
		drop = append(drop, h.dropLocked(0)...)
	}
	h.mu.Unlock()

	h.release(drop)
	if settled {
		return h.settle(c, a)
	}
	return nil
}

// isMajorityNow reports whether who is a majority of raft's current voters. This distinguishes
// a corrupt local voter list from a corrupt leader's. Such a majority cannot agree on a wrong
// state unless it is itself corrupt.
func (s *Store) isMajorityNow(who []raftlog.ReplicaID) bool {
	if s.group.now.Load() == nil {
		return false // the group is still being opened
	}
	conf := s.group.Status().Conf
	return len(conf.Voters) > 0 && majorityOf(who, conf)
}

// majorityOf reports whether who is a majority of conf's voters, in both halves of a joint
// configuration.
func majorityOf(who []raftlog.ReplicaID, conf raftlog.ConfState) bool {
	return isMajority(conf.Voters, conf.VotersOutgoing, func(r raftlog.ReplicaID) bool { return slices.Contains(who, r) })
}

// isMajority reports whether in holds for a majority of voters, and of outgoing if there are any.
func isMajority(voters, outgoing []raftlog.ReplicaID, in func(raftlog.ReplicaID) bool) bool {
	of := func(voters []raftlog.ReplicaID) bool {
		n := 0
		for _, v := range voters {
			if in(v) {
				n++
			}
		}
		return 2*n > len(voters)
	}
	return of(voters) && (len(outgoing) == 0 || of(outgoing))
}

// settle compares the local hash with the agreed one.
func (h *hashes) settle(c *hashedState, a *stateAgreed) error {
	same := c.err == nil && c.sum == a.Hash
	if same {
		h.store.sources.agreed(c.held, c.sum)
	}

	h.mu.Lock()
	i := slices.Index(h.mu.candidates, c)
	if i < 0 {
		h.mu.Unlock()
		return nil // evicted by newer candidates
	}
	h.mu.candidates = slices.Delete(h.mu.candidates, i, i+1)

	free := c.held // source whose reference is dropped
	if same {
		free = nil
		if last := h.mu.agreed; last != nil {
			free = last.held
		}
		c.agreedAt = time.Now()
		h.mu.agreed = c
		h.mu.trims = 0
		h.mu.stats.AgreedIndex = c.at.Index
	}
	h.changedLocked()
	h.mu.Unlock()

	switch {
	case same && free != nil:
		h.store.sources.release(free) // an interrupted transfer may still resume
	case !same:
		h.store.sources.forget(free)
	}

	if c.err != nil {
		h.store.config.Logger.Warn("hashing the metadata failed", zap.Error(c.err))
	} else if !same {
		return h.store.diverged(&StateDivergedError{Index: c.at.Index, Own: c.sum, Agreed: a.Hash, Who: a.Who})
	}
	return nil
}

// reset drops all states after a snapshot is installed, and keeps the snapshot's hash for
// comparison until the majority's hash is applied. No entries may be applied concurrently.
func (h *hashes) reset(at applied, sum *digest) {
	h.mu.Lock()
	var drop []*hashedState
	for len(h.mu.candidates) > 0 {
		drop = append(drop, h.dropLocked(0)...)
	}
	last := h.mu.agreed
	h.mu.agreed = nil
	h.changedLocked()
	h.mu.Unlock()

	h.release(drop)
	if last != nil {
		h.store.sources.release(last.held)
	}

	if sum == nil {
		return
	}
	src, err := h.store.machine.source()
	var held *heldSource
	if err == nil {
		held, err = h.store.sources.hold(src)
	}
	if err != nil {
		h.store.config.Logger.Warn("cannot pin the installed metadata snapshot", zap.Error(err))
		return
	}

	c := &hashedState{
		at:       at,
		received: true,
		held:     held,
		sum:      *sum,
		done:     make(chan struct{}),
	}
	close(c.done)
	h.add(c)
}

// find returns the state pinned for a hashState command, or nil, and a channel that is closed
// when the result may have changed.
func (h *hashes) find(index raftlog.Index, nonce [16]byte) (*hashedState, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range append(slices.Clone(h.mu.candidates), h.mu.agreed) {
		if c != nil && c.is(index, nonce) {
			return c, h.mu.changed.Wait()
		}
	}
	return nil, h.mu.changed.Wait()
}

// newest returns the latest agreed state, or nil, and a channel that is closed when the result
// may have changed.
func (h *hashes) newest() (*hashedState, <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.agreed, h.mu.changed.Wait()
}

// maxHeldBack is how many log trims may be limited to keep the entries after the latest state
// whose hash a majority agreed on. It amounts to four times Config.TrimLogBytes.
const maxHeldBack = 32

// trimLimit returns the index up to which the log may be trimmed while keeping the entries
// after the agreed state.
func (h *hashes) trimLimit(durable raftlog.Index) raftlog.Index {
	h.mu.Lock()
	defer h.mu.Unlock()
	if c := h.mu.agreed; c != nil && c.at.Index < durable {
		h.mu.trims++
		if h.mu.trims <= maxHeldBack {
			return c.at.Index
		}
	}
	return durable
}

// diverged durably records e and returns it.
func (s *Store) diverged(e *StateDivergedError) error {
	if err := s.machine.db.noteDiverged(e); err != nil {
		s.config.Logger.Error("cannot record that the metadata is corrupt; a restart will not detect it", zap.Error(err))
	}
	return e
}
