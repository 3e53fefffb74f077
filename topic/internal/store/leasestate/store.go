package leasestate

import (
	"bytes"
	"context"
	"io"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/store/rsm"
	"github.com/stelelog/stele/topic/internal/store/stores"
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
)

// monotonic is the clock that times leases. The node's own clock is not used, because it may be
// set.
var monotonic = clock.System()

// A store is the local replica of a set of leases.
type store struct {
	env     stores.Env
	granted chan struct{} // wakes Run

	mu     sync.Mutex
	table  table
	timers map[string]*timer // one for each lease
	ticked time.Time         // not before table.tick was committed
}

// A timer is the local state of a lease.
type timer struct {
	due   time.Time
	freed notify.Signal
}

// Kind returns the state machine type of lease sets.
func Kind() stores.Kind {
	return stores.Kind{Name: KindName, Open: func(env stores.Env) (stores.Store, error) {
		return &store{env: env, granted: make(chan struct{}, 1), table: table{leases: map[string]Lease{}}, timers: map[string]*timer{}, ticked: monotonic.Now()}, nil
	}}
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
	r, t := s.table.apply(c, e.Epoch, e.Offset), s.timers[c.Name]
	switch {
	case s.table.tick != tick:
		s.ticked = monotonic.Now()
		for name, t := range s.timers {
			if l := s.table.leases[name]; l.TTL-l.age < t.due.Sub(s.ticked) {
				t.due = s.ticked.Add(l.TTL - l.age)
			}
		}
	case r.Status == StatusGranted:
		if t == nil {
			t = new(timer)
			s.timers[c.Name] = t
			notify.Wake(s.granted)
		}
		t.due = monotonic.Now().Add(s.table.leases[c.Name].TTL)
	case r.Status == StatusFree && t != nil:
		delete(s.timers, c.Name)
		t.freed.Broadcast()
	}
	return r.encode(), nil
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
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.table, s.timers, s.ticked = t, map[string]*timer{}, monotonic.Now()
	for name, l := range t.leases {
		s.timers[name] = &timer{due: s.ticked.Add(l.TTL - l.age)}
	}
	return nil
}

func (s *store) Query(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) > 0 && request[0] == listRequest {
		return s.list(request), nil
	}
	q, err := decodeRequest(request)
	if err != nil {
		return Response{Status: StatusMalformed}.encode(), nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.timers[q.Name]; t != nil && q.Wait > 0 {
		freed := t.freed.Wait()
		s.mu.Unlock()
		err = clock.Sleep(ctx, monotonic, q.Wait, freed)
		s.mu.Lock()
	}
	return s.table.describe(q.Name, StatusHeld).encode(), err
}

// Run proposes ticks, and the expiry of leases that were not renewed. It repeats what fails.
func (s *store) Run(ctx context.Context) {
	for ctx.Err() == nil { // this also handles the ignored errors of Sleep
		standby := s.env.Standby()
		expiries, wait := s.overdue(standby)
		if s.env.Meta.ClusterVersion() >= ext.Version6 {
			tick, next := s.tickDue(standby)
			expiries, wait = append(expiries, tick...), min(wait, next)
		}
		var proposals sync.WaitGroup
		for _, c := range expiries {
			proposals.Go(func() { _, _ = s.env.Handle.Propose(ctx, c.Encode()) })
		}
		proposals.Wait()
		_ = clock.Sleep(ctx, monotonic, scanPause, nil)
		if wait > scanPause {
			_ = clock.Sleep(ctx, monotonic, wait-scanPause, s.granted)
		}
	}
}

// overdue returns the commands that expire the leases which ran out at least standby ago, and the
// time until the first lease runs out.
func (s *store) overdue(standby time.Duration) (expiries []Command, wait time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, wait := monotonic.Now(), MaxTTL
	for name, t := range s.timers {
		left := t.due.Sub(now)
		if wait = min(wait, left); left <= -standby && len(expiries) < maxExpiring {
			expiries = append(expiries, Command{OpExpire, name, Lease{Renewal: s.table.leases[name].Renewal}})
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
		passed := monotonic.Now().Sub(s.ticked)
		if passed < tickEvery+standby {
			return nil, min(tickEvery+standby-passed, tickEvery)
		}
		return []Command{{Op: OpTick, Lease: Lease{Renewal: s.table.tick, TTL: min(passed, MaxTTL)}}}, tickEvery
	}
	return nil, MaxTTL
}
