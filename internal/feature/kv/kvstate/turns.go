package kvstate

import (
	"cmp"
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Transactions that read a hot key and then write it take turns. Otherwise the caller that is nearest to the leader
// would win every time. A commit with a Claim that fails on a key joins that key's line, and readers that ask
// for their turn wait for the claims before their own. The oldest claim waits for none, so there is no deadlock.
//
// Lines are only advice. Each replica builds them in memory from the commands that it applies, and no command's effect
// depends on them. A claim whose turn has come lapses after its patience, and so do its owner's other claims on its keys.
// A dead process thus holds up a key only once. A live one's transactions join again at their next conflict.

const (
	// MaxPatience bounds Claim.Patience.
	MaxPatience = time.Second
	// maxPlaces bounds the places in all lines of a store. Further commits simply compete.
	maxPlaces = 4096

	// A token is an owner followed by a number. With the patience, it fills the 40 bits that a command has for them.
	ownerBits    = 14
	numberBits   = 16
	patienceBits = 10
)

// An Owner stands for the transactions of one handle on a store. It is not 0.
type Owner uint32

// NewOwner returns a random Owner.
func NewOwner() Owner { return 1 + rand.N[Owner](1<<ownerBits-1) }

// NewToken returns a random Claim.Token. Two transactions that get the same one merely share a place.
func (o Owner) NewToken() uint32 { return uint32(o)<<numberBits | rand.N[uint32](1<<numberBits) }

// A Claim asks for a place in line if a commit fails. The zero value asks for none.
type Claim struct {
	Token    uint32        // the same for all attempts of a transaction; see Owner.NewToken
	Patience time.Duration // in whole ms; how long the next attempt may take
}

func (c Claim) encode() uint64 {
	return uint64(c.Token)<<patienceBits | uint64(c.Patience.Milliseconds())
}

func decodeClaim(n uint64) Claim {
	return Claim{uint32(n >> patienceBits), time.Duration(n&(1<<patienceBits-1)) * time.Millisecond}
}

// An attempt is an applied commit that has a claim.
type attempt struct {
	Claim
	conflict string // the key whose condition failed, or "" if none did
}

// A claimant is a transaction that is in line.
type claimant struct {
	Claim
	order  uint64
	keys   []string
	beaten bool          // it has lost once in its own turn
	lapse  *time.Timer   // nil until it is first in all its lines
	left   chan struct{} // closed when it leaves them
}

// turns holds the lines of a store. It is safe for concurrent use.
type turns struct {
	places atomic.Int64 // in all lines; written under mu

	mu      sync.Mutex
	issued  uint64 // the last order
	byToken map[uint32]*claimant
	lines   map[string][]*claimant // by order
}

// note accounts for attempts once they are committed, so that the next in line reads their effects.
func (t *turns) note(attempts []attempt) {
	if len(attempts) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, a := range attempts {
		if a.conflict != "" {
			t.join(a)
		} else if c := t.byToken[a.Token]; c != nil {
			t.leave(c)
		}
	}
}

func (t *turns) join(a attempt) {
	if t.places.Load() >= maxPlaces {
		return
	}
	if t.byToken == nil {
		t.byToken = map[uint32]*claimant{}
		t.lines = map[string][]*claimant{}
	}

	// A transaction that began before the line can beat a claimant in its own turn, but only once. One that loses
	// again is up against plain writes, and may go on losing. It must not keep the others waiting.
	c := t.byToken[a.Token]
	if c != nil && c.lapse != nil && slices.Contains(c.keys, a.conflict) {
		if c.beaten {
			t.leave(c)
			return
		}
		c.beaten = true
	}

	if c == nil {
		t.issued++
		c = &claimant{order: t.issued, left: make(chan struct{})}
		t.byToken[a.Token] = c
	}
	c.Claim = a.Claim

	// It keeps its order on a further key, or a transaction of several keys could always be last on one of them.
	if !slices.Contains(c.keys, a.conflict) {
		line := t.lines[a.conflict]
		t.lines[a.conflict] = slices.Insert(line, placeOf(line, c.order), c)
		c.keys = append(c.keys, a.conflict)
		t.places.Add(1)
	}

	// A new attempt begins, with all of its patience.
	if c.lapse != nil {
		c.lapse.Stop()
		c.lapse = nil
	}
	t.beginTurn(c)
}

// placeOf returns how many claimants of a line are before an order.
func placeOf(line []*claimant, order uint64) int {
	i, _ := slices.BinarySearchFunc(line, order, func(c *claimant, order uint64) int { return cmp.Compare(c.order, order) })
	return i
}

// beginTurn starts the patience of c, if it is first in all its lines.
func (t *turns) beginTurn(c *claimant) {
	waits := slices.ContainsFunc(c.keys, func(key string) bool { return t.lines[key][0] != c })
	if waits || c.lapse != nil {
		return
	}

	c.lapse = time.AfterFunc(c.Patience, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.byToken[c.Token] != c {
			return
		}

		for token, other := range t.byToken {
			sharesKey := slices.ContainsFunc(other.keys, func(key string) bool { return slices.Contains(c.keys, key) })
			if sharesKey && token>>numberBits == c.Token>>numberBits {
				t.leave(other)
			}
		}
	})
}

func (t *turns) leave(c *claimant) {
	if c.lapse != nil {
		c.lapse.Stop()
	}
	delete(t.byToken, c.Token)
	t.places.Add(-int64(len(c.keys)))
	close(c.left)

	for _, key := range c.keys {
		i := placeOf(t.lines[key], c.order)
		t.lines[key] = slices.Delete(t.lines[key], i, i+1)
	}
	for _, key := range c.keys {
		if line := t.lines[key]; len(line) > 0 {
			t.beginTurn(line[0])
		} else {
			delete(t.lines, key)
		}
	}
}

// claimed reports whether any of the keys has a line.
func (t *turns) claimed(keys ...string) bool {
	if t.places.Load() == 0 {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(keys, func(key string) bool { return t.lines[key] != nil })
}

// await reports whether the claims on a key that are before that of a token end within wait. A caller without
// a claim waits for an empty line, or it could beat one whose turn has come.
func (t *turns) await(ctx context.Context, key string, token uint32, wait time.Duration) bool {
	t.mu.Lock()
	order := uint64(math.MaxUint64)
	if c := t.byToken[token]; c != nil {
		order = c.order
	}
	t.mu.Unlock()

	timer := time.NewTimer(wait)
	defer timer.Stop()

	for before := t.before(key, order); before != nil; before = t.before(key, order) {
		select {
		case <-before.left:
		case <-timer.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// before returns the last claimant of a key's line that is before an order, or nil.
func (t *turns) before(key string, order uint64) *claimant {
	t.mu.Lock()
	defer t.mu.Unlock()

	line := t.lines[key]
	if i := placeOf(line, order); i > 0 {
		return line[i-1]
	}
	return nil
}
