package leasestate

import (
	"bytes"
	"context"
	"io"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/notify"
)

// KindName is the name of the state machine type of lease sets.
const KindName = "lease"

const (
	// scanPause is the least time between two searches for overdue leases.
	scanPause = 50 * time.Millisecond
	// maxExpiring bounds the expiries that are proposed at once.
	maxExpiring = 1024
	// tickEvery is the interval of ticks. A restart adds at most twice that to a lease.
	tickEvery = 2 * time.Second
	// shortTTL is the longest TTL that needs no ticks, because all of it is a few seconds.
	shortTTL = 5 * tickEvery
	// callTime is how long waiters have to respond to a call.
	callTime = 2 * time.Second
)

// A store is the local replica of a set of leases.
type store struct {
	env   stores.Env
	timed chan struct{} // wakes Run for a new entry of timers or calls

	mu     sync.Mutex
	table  table
	timers map[string]time.Time // when each lease runs out
	calls  map[string]time.Time // when the call of each free name's waiters runs out
	ticked time.Time            // not before table.tick was committed
	polls  map[subject]*poll
}

// Kind returns the state machine type of lease sets.
func Kind() stores.Kind {
	return stores.Kind{
		Name:       KindName,
		Removes:    removes,
		KeepsAlive: true,
		Open: func(env stores.Env) (stores.Store, error) {
			s := &store{env: env, timed: make(chan struct{}, 1), polls: map[subject]*poll{}}
			s.load(newTable())
			return s, nil
		},
	}
}

// load replaces the state, and starts its timers.
func (s *store) load(t table) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.table = t
	s.timers = map[string]time.Time{}
	s.calls = map[string]time.Time{}
	s.ticked = time.Now()
	for name, l := range t.leases {
		s.timers[name] = s.ticked.Add(l.TTL - l.age)
	}
	for name, q := range t.queues {
		if q.call != 0 {
			s.calls[name] = s.ticked.Add(callTime)
		}
	}
}

// Position, Commit and Close do nothing: the store has no files, and each command has taken full
// effect when Apply returns.
func (s *store) Position() ([]byte, error) { return nil, nil }
func (s *store) Commit([]byte) error       { return nil }
func (s *store) Close() error              { return nil }

func (s *store) Describe(m *status.Machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.Items = uint64(len(s.timers))
}

func (s *store) Apply(e rsm.Entry) ([]byte, error) {
	c, err := decodeCommand(e.Command)
	if err != nil {
		return Response{Status: StatusMalformed}.encode(), nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	tick := s.table.tick
	token := s.table.leases[c.Name].Token
	call := s.table.callOf(c.Name)
	r := s.table.apply(c, e.Epoch, e.Offset)

	now := time.Now()
	if s.table.tick != tick {
		s.ticked = now
		for name, due := range s.timers {
			if l := s.table.leases[name]; l.TTL-l.age < due.Sub(now) {
				s.timers[name] = now.Add(l.TTL - l.age)
			}
		}
	}

	l, held := s.table.leases[c.Name]
	if r.Status == StatusGranted {
		s.timers[c.Name] = now.Add(l.TTL)
	} else if !held {
		delete(s.timers, c.Name)
	}

	if l.Token != token {
		s.wake(subject{name: c.Name})
		if held {
			notify.Wake(s.timed)
		}
	}
	if s.table.callOf(c.Name) != call {
		s.announce(c.Name, now)
	}
	return r.encode(), nil
}

// announce times the call of a name's waiters, if there is one, and wakes those that it calls.
func (s *store) announce(name string, now time.Time) {
	if s.table.callOf(name) == 0 {
		delete(s.calls, name)
		return
	}
	s.calls[name] = now.Add(callTime)
	notify.Wake(s.timed)
	for _, w := range s.table.queues[name].waiters {
		if !w.called {
			break
		}
		s.wake(subject{name, w.ticket})
	}
}

func (s *store) Snapshot() (io.WriterTo, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.NewReader(s.table.encode()), nil
}

func (s *store) Restore(r io.Reader) error {
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	t, err := decodeTable(data)
	if err == nil {
		s.load(t)
	}
	return err
}

func (s *store) Query(ctx context.Context, request []byte) ([]byte, error) {
	switch {
	case bytes.HasPrefix(request, []byte{listRequest}):
		return s.list(request), nil
	case bytes.HasPrefix(request, []byte{awaitRequest}):
		return s.await(ctx, request)
	}

	q, err := decodeRequest(request)
	if err != nil {
		return Response{Status: StatusMalformed}.encode(), nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if _, held := s.table.leases[q.Name]; held && q.Wait > 0 {
		err = s.sleep(ctx, subject{name: q.Name}, q.Wait)
	}
	return s.table.describe(q.Name, StatusHeld).encode(), err
}

// Run proposes ticks, the expiry of leases that were not renewed, and the skipping of waiters that
// did not respond. It repeats what fails.
func (s *store) Run(ctx context.Context) {
	for ctx.Err() == nil { // this also handles the ignored errors of Sleep
		standby := s.env.Standby()
		expiries, wait := s.overdue(standby)
		tick, next := s.tickDue(standby)
		expiries = append(expiries, tick...)
		wait = min(wait, next)

		var proposals sync.WaitGroup
		for _, c := range expiries {
			proposals.Go(func() { _, _ = s.env.Handle.Propose(ctx, c.Encode()) })
		}
		proposals.Wait()

		_ = clock.Sleep(ctx, scanPause, nil)
		if wait > scanPause {
			_ = clock.Sleep(ctx, wait-scanPause, s.timed)
		}
	}
}

// overdue returns the commands that end the leases and calls which ran out at least standby ago, and
// the time until the first runs out.
func (s *store) overdue(standby time.Duration) (expiries []Command, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	wait = MaxTTL
	late := func(due time.Time) bool {
		left := due.Sub(now)
		wait = min(wait, left)
		return left <= -standby && len(expiries) < maxExpiring
	}

	// Each command names the renewal or call that it ends, so one that comes late has no effect.
	for name, due := range s.timers {
		if late(due) {
			expiries = append(expiries, Command{OpExpire, name, Lease{Renewal: s.table.leases[name].Renewal}})
		}
	}
	for name, due := range s.calls {
		if late(due) {
			expiries = append(expiries, Command{OpSkip, name, Lease{Renewal: s.table.callOf(name)}})
		}
	}
	return expiries, wait
}

// tickDue returns a tick if one was due at least standby ago, and the time until it is to be asked again.
func (s *store) tickDue(standby time.Duration) (tick []Command, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.table.leases {
		if l.TTL <= shortTTL {
			continue
		}
		passed := time.Since(s.ticked)
		if passed < tickEvery+standby {
			return nil, min(tickEvery+standby-passed, tickEvery)
		}
		return []Command{{Op: OpTick, Lease: Lease{Renewal: s.table.tick, TTL: min(passed, MaxTTL)}}}, tickEvery
	}
	return nil, MaxTTL
}
