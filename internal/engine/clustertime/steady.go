package clustertime

import (
	"container/heap"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/setting"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
)

// keepsDeadlines reports whether a topic holds a store whose deadlines are in steady time.
func keepsDeadlines(topic string, config metastore.TopicConfig) bool {
	kind := reserved.Kind(topic, config)
	return kind == reserved.Prefix+"kv." || kind == reserved.Prefix+"schedule."
}

// Steady is the clock of a store that keeps deadlines. It stamps the store's commands, so a
// deadline is an append time plus a duration, and no step of the wall time concerns it.
//
// A restored store continues the steady time of the cluster that it came from, which differs
// from this one's by a constant.
type Steady struct {
	clock.Clock
	cluster *Clock
	topic   string
	offset  *offset
}

// An offset caches how far a store is ahead of steady time.
type offset struct {
	ahead atomic.Int64 // nanoseconds
	final atomic.Bool  // no restore can change it any more
}

// Steady returns the clock of a key-value store or a scheduler. c may be nil; the clock then
// never knows the time.
func (c *Clock) Steady(topic string) (Steady, error) {
	if c == nil {
		return Steady{Clock: clock.System()}, nil
	}
	s := Steady{c.Clock, c, topic, new(offset)}
	return s, s.refresh()
}

func (s Steady) refresh() error {
	_, staged := s.cluster.env.Meta.StagedTopic(s.topic)
	ahead, err := s.cluster.ahead(s.topic)
	if err == nil {
		s.offset.ahead.Store(int64(ahead))
		s.offset.final.Store(!staged)
	}
	return err
}

// read returns the time on the store's line.
func (s Steady) read() (Reading, bool) {
	r, ok := s.cluster.present()
	if ok {
		if !s.offset.final.Load() {
			_ = s.refresh() // the last value stays
		}
		r.line.count(len(r.line.steps), time.Duration(s.offset.ahead.Load()))
	}
	return r, ok
}

// Stamps returns the clock that supplies a topic's append times.
func (c *Clock) Stamps(topic string, config metastore.TopicConfig) (clock.Clock, error) {
	if keepsDeadlines(topic, config) {
		return c.Steady(topic)
	}
	return c, nil
}

func (c *Clock) ahead(topic string) (time.Duration, error) {
	value, ok, err := c.env.Meta.Setting(keyOf(topic))
	if err != nil || !ok {
		return 0, err
	}
	ms, err := strconv.ParseInt(value, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%w of %q: %w", errMalformed, topic, err)
	}
	return time.Duration(ms) * time.Millisecond, nil
}

// Now returns the append time for a command.
func (s Steady) Now() time.Time {
	r, ok := s.read()
	if !ok {
		return s.Clock.Now()
	}
	return r.line.storeTime()
}

// storeTime returns the steady time as if the downtime that is in doubt counted.
func (l *line) storeTime() time.Time { return timeOf(l.steady.latest + l.doubt()) }

// Reached returns the time up to which deadlines have passed, or false if that is not known.
func (s Steady) Reached() (time.Time, bool) {
	r, ok := s.read()
	return timeOf(r.line.steady.earliest), ok
}

// InDoubt reports whether deadlines between Reached and Now may have passed.
func (s Steady) InDoubt() bool {
	r, _ := s.cluster.present()
	return r.InDoubt()
}

// Cutoff is like Clock.Cutoff.
func (s Steady) Cutoff(age time.Duration) int64 {
	if now, ok := s.Reached(); ok {
		return now.UnixMilli() - age.Milliseconds()
	}
	return -age.Milliseconds()
}

// Lag returns what to add to a deadline to get its time of day, in ms.
func (s Steady) Lag() int64 {
	r, _ := s.read()
	return r.lag().Milliseconds()
}

// lag returns how far the wall time is ahead of the append times of stores.
func (r Reading) lag() time.Duration { return r.line.lag - r.line.doubt() }

// LagOf returns Steady.Lag of a topic, for a backup. It works on a client too.
func (c *Clock) LagOf(ctx context.Context, topic string, config metastore.TopicConfig) (int64, error) {
	if !keepsDeadlines(topic, config) {
		return 0, nil
	}
	r, err := c.fetch(ctx, topic)
	return r.lag().Milliseconds(), err
}

// SetLag gives the lag from a backup to a topic that is about to be restored, so that its deadlines
// keep their times of day. It does nothing if a topic has the name, since the restore will fail.
func (c *Clock) SetLag(ctx context.Context, topic string, config metastore.TopicConfig, lag int64) error {
	if !keepsDeadlines(topic, config) {
		return nil
	}

	if _, err := c.env.Meta.FindTopic(ctx, topic); !errors.Is(err, metastore.ErrTopicNotFound) {
		return err
	}

	r, err := c.Fetch(ctx)
	if err != nil {
		return err
	}
	var value string
	if ahead := r.lag().Milliseconds() - lag; ahead != 0 {
		value = strconv.FormatInt(ahead, 10)
	}
	return setting.Set(ctx, c.env.Meta, keyOf(topic), value)
}

const (
	// maxTimers bounds the memory of a Timers. Further deadlines wait for the steady time.
	maxTimers = 100_000
	// timersFrom is how far an append time must be ahead for its deadlines to need a timer.
	timersFrom = time.Second
)

// Timers measures on the local monotonic clock the deadlines that steady time may reach late,
// because they were set while downtime was in doubt. A timer starts when a replica applies the
// command, so it is never early. The zero value is ready, and safe for concurrent use.
type Timers[K any] struct {
	mu  sync.Mutex
	all timerHeap[K]
}

type timer[K any] struct {
	key K
	due time.Time // monotonic
}

// Watch starts a timer for the deadline d after an append time, if it needs one, and reports
// whether it did.
func (t *Timers[K]) Watch(s Steady, appended time.Time, d time.Duration, key K) bool {
	r, ok := s.read()
	if !ok || !r.line.shared || instantOf(appended) < r.line.steady.latest+timersFrom {
		return false
	}
	t.Add(d, key)
	return true
}

// Add starts a timer for each key.
func (t *Timers[K]) Add(d time.Duration, keys ...K) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range keys[:min(len(keys), maxTimers-len(t.all))] {
		heap.Push(&t.all, timer[K]{key, time.Now().Add(d)})
	}
}

// Take removes and returns up to n keys whose timers ran out at least standby ago. The wait is the
// time until the next call has any, and at most limit.
func (t *Timers[K]) Take(n int, standby, limit time.Duration) (keys []K, wait time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.all) > 0 {
		if left := time.Until(t.all[0].due) + standby; left > 0 || len(keys) == n {
			return keys, min(max(left, 0), limit)
		}
		keys = append(keys, heap.Pop(&t.all).(timer[K]).key)
	}
	t.all = nil
	return keys, limit
}

type timerHeap[K any] []timer[K]

func (h timerHeap[K]) Len() int           { return len(h) }
func (h timerHeap[K]) Less(i, j int) bool { return h[i].due.Before(h[j].due) }
func (h timerHeap[K]) Swap(i, j int)      { h[i], h[j] = h[j], h[i] }
func (h *timerHeap[K]) Push(x any)        { *h = append(*h, x.(timer[K])) }

func (h *timerHeap[K]) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
