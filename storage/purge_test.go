package storage_test

import (
	"flag"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

var purges = flag.Int("purges", longtest.Pick(200, 1000), "how many interleavings TestPurgeBesideOpen goes through; 10000 for all that is promised")

var purgeSeed = flag.Uint64("purges.seed", 0, "the first of their seeds")

// scheduler interleaves the file system operations of goroutines in a random order. It skips a
// goroutine that is blocked on a lock.
type scheduler struct {
	rng     *rand.Rand
	mu      sync.Mutex
	on      bool
	waiting []turn // sorted
	ended   int
}

// turn is an operation that waits for its turn.
type turn struct {
	what string
	wake chan struct{}
}

func (s *scheduler) hook(op simfs.Op) error {
	s.mu.Lock()
	if !s.on {
		s.mu.Unlock()
		return nil
	}
	t := turn{fmt.Sprint(op.Kind, op.Path), make(chan struct{})}
	s.waiting = append(s.waiting, t)
	s.mu.Unlock()
	<-t.wake
	return nil
}

// run runs the functions to completion and returns a fingerprint of the interleaving.
func (s *scheduler) run(all ...func()) uint64 {
	s.on, s.ended = true, 0
	for _, f := range all {
		go func() {
			defer func() { // also if a failed check ends the goroutine
				s.mu.Lock()
				defer s.mu.Unlock()
				s.ended++
			}()
			f()
		}()
	}
	order := fnv.New64()
	for {
		settled, ended := false, false
		for range 40 {
			s.mu.Lock()
			settled, ended = len(s.waiting)+s.ended == len(all), s.ended == len(all)
			s.mu.Unlock()
			if settled {
				break
			}
			runtime.Gosched()
		}
		s.mu.Lock()
		if ended {
			s.on = false
			s.mu.Unlock()
			return order.Sum64()
		}
		if n := len(s.waiting); n > 0 {
			i := s.rng.IntN(n)
			t := s.waiting[i]
			s.waiting = slices.Delete(s.waiting, i, i+1)
			order.Write([]byte(t.what))
			close(t.wake)
		}
		s.mu.Unlock()
	}
}

// An incarnation is opened while it is being quarantined and destroyed and while the next one
// is created, in random interleavings. An open log keeps its directory, nothing of the old
// incarnation reaches the new one, and all of it is deleted. The -purges flag sets the number
// of interleavings.
//
// Property: I6, I5
func TestPurgeBesideOpen(t *testing.T) {
	longtest.SkipSlow(t)
	runs := *purges
	if testing.Short() {
		runs = min(runs, 200)
	}
	const each = 25 // interleavings of one store
	orders := map[uint64]bool{}
	opened, late := 0, 0
	for seed := *purgeSeed; seed < *purgeSeed+uint64(runs); {
		fs := simfs.New(seed)
		s := openMember(t, fs)
		p := &purge{t: t, fs: fs, s: s}
		for range min(each, runs) {
			p.seed, p.turns = seed, scheduler{rng: rand.New(rand.NewPCG(seed, 11))}
			fs.SetHook(p.turns.hook)
			orders[p.incarnation()] = true
			opened, late = opened+p.opened, late+p.late
			seed++
		}
		require.NoError(t, s.Close())
	}
	t.Logf("%d different orders; the old life was opened %d times, %d of them by who was late", len(orders), opened, late)
	require.Greater(t, len(orders), runs*9/10)
	require.Greater(t, opened, runs/4)
	require.Positive(t, late)
}

// A check finds no directory, which is created and gets an open log before the check goes on.
func TestCheckOfAMissingDirectorySparesItsSuccessor(t *testing.T) {
	fs := simfs.New(1)
	p := &purge{t: t, fs: fs, s: openMember(t, fs)}
	var l *storage.Log
	fs.SetHook(func(simfs.Op) error {
		fs.SetHook(nil)
		l = p.open(1, 1)
		return os.ErrNotExist
	})
	checked := p.s.CheckTopicDir(p.dir(1))
	require.NotNil(t, l)
	p.holds(1, l, p.state(1, 1))
	require.NoError(t, checked, "a mismatch would mean that the log is closed")
	require.NoError(t, l.Close())
	require.NoError(t, p.s.Close())
}

// purge is one interleaving.
type purge struct {
	t            *testing.T
	fs           *simfs.FS
	s            *storage.Store
	seed         uint64
	turns        scheduler
	opened, late int
}

func (p *purge) inc(n byte) storage.Incarnation {
	return storage.Incarnation{n, byte(p.seed), byte(p.seed >> 8), byte(p.seed >> 16)}
}

func (p *purge) dir(n byte) string { return "topics/orders@" + p.inc(n).String() }

func (p *purge) state(n byte, who uint64) storage.ReplicaState {
	r := storage.ReplicaID(p.seed*10 + who)
	return storage.ReplicaState{Group: 5, Replica: r, Status: storage.ReplicaLive, Dir: storage.ReplicaDir(p.dir(n), 0, r), Log: emptyPosition()}
}

// open creates the directory and writes a log in it. It returns nil on failure.
func (p *purge) open(n byte, who uint64) *storage.Log {
	if _, err := p.s.CreateTopicDir("orders", p.inc(n)); err != nil {
		return nil
	}
	_ = p.turns.hook(simfs.Op{}) // an extra scheduling point
	l, err := p.s.OpenLog(p.state(n, who))
	if err != nil {
		return nil // it was purged meanwhile
	}
	require.NoError(p.t, l.Append(history(p.seed, 3, 10)), "seed %d", p.seed)
	return l
}

// holds checks that the files at an open log's path are those it wrote.
func (p *purge) holds(n byte, l *storage.Log, st storage.ReplicaState) {
	require.NoError(p.t, l.Sync(), "seed %d", p.seed)
	requireLog(p.t, l, history(p.seed, 3, 10))
	names, err := p.fs.List("/node/" + st.Dir)
	require.NoError(p.t, err, "seed %d", p.seed)
	require.Len(p.t, names, 1, "seed %d: %v", p.seed, names)
	require.NoError(p.t, p.s.CheckTopicDir(p.dir(n)), "seed %d", p.seed)
}

// incarnation deletes one incarnation while creating the next, and returns the interleaving's
// fingerprint.
func (p *purge) incarnation() uint64 {
	const old, next = 1, 2
	p.opened, p.late = 0, 0
	use := func(who uint64, count *int) func() {
		return func() {
			for range 2 {
				if l := p.open(old, who); l != nil {
					*count++
					p.holds(old, l, p.state(old, who))
					require.NoError(p.t, l.Close(), "seed %d", p.seed)
					return // an existing log is never opened at an empty position
				}
			}
		}
	}
	var served *storage.Log
	order := p.turns.run(
		use(1, &p.opened),
		use(2, &p.late),
		func() {
			for range 3 {
				_ = p.s.QuarantineTopic(storage.TopicDir{Dir: p.dir(old)}, deletedReason("deleted")) // or it is open, or not there
			}
		},
		func() {
			for range 2 {
				_, err := p.s.DestroyTopic(deadProof(p.inc(old)))
				require.NoError(p.t, err, "seed %d", p.seed)
			}
		},
		func() { served = p.open(next, 3) },
	)
	p.opened += p.late
	require.NotNil(p.t, served, "seed %d", p.seed)
	p.holds(next, served, p.state(next, 3))
	require.NoError(p.t, served.Close())
	dirs, err := p.s.TopicDirs()
	require.NoError(p.t, err)
	for _, d := range dirs {
		require.NoError(p.t, d.Foreign, "seed %d", p.seed)
	}
	for _, n := range []byte{old, next} {
		if err := p.s.QuarantineTopic(storage.TopicDir{Dir: p.dir(n)}, deletedReason("deleted")); err != nil {
			require.ErrorContains(p.t, err, "not exist", "seed %d", p.seed)
		}
		_, err := p.s.DestroyTopic(deadProof(p.inc(n)))
		require.NoError(p.t, err, "seed %d", p.seed)
	}
	require.Empty(p.t, quarantined(p.t, p.s), "seed %d", p.seed)
	return order
}
