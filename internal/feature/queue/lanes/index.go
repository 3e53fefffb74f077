// Package lanes decides which jobs a leader leases next from a queue with tenants, priorities, order or limits.
//
// An Index is derived from the log and the queue's state, and is not replicated. Each unfinished job that it has
// is in one of three places:
//
//	            its key is free              Pick
//	follower ---------------------> lane -----------> started
//	(behind the job                 (waits for        (leased, or waiting for a retry,
//	 that has its key)               its turn)         in the state or on disk)
//
// A lane has the jobs of one tenant and priority. Each priority has a ring of the lanes that may start a job, and the
// lanes take turns. A started job that is ready for a retry is listed in its lane again.
//
// The state has the last word on every job. Follow learns from it what has become of started jobs. The state does not
// report the others one by one, so a job that was canceled or removed is dropped when it comes up, or by Sweep.
//
// Nothing here reads a clock or takes a lock. Times are monotonic, from any origin.
package lanes

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// An Index has the unfinished jobs of a queue. It is not safe for concurrent use.
type Index struct {
	flow    queuestate.Flow
	paused  []string
	limiter // of the queue
	pace    pace
	delayed int

	// Workers have been taking jobs from busySince until lastStart. Both are 0 before the first.
	busySince, lastStart time.Duration

	tenants  map[string]*tenant
	rings    [priorities]ring
	sleepers heap[*tenant] // that wait for their rate
	foreign  fifo[storage.Offset]

	holders   map[uint64]storage.Offset // the job that has each key
	followers map[uint64]*fifo[follower]
	started   map[storage.Offset]*job

	// The choices for the next command:
	picked  []storage.Offset
	assumed []assumption

	jobs        int
	tenantBytes int
	peakBytes   int    // since the maps were last copied
	lanesMade   uint16 // may wrap around
	forgetAt    int    // number of tenants
}

type tenant struct {
	limiter
	pace           pace
	name           string
	lanes          [priorities]*lane
	jobs           int
	pausedAt       time.Duration
	paused, asleep bool
}

type lane struct {
	tenant         *tenant
	next, previous *lane // in its ring; nil outside it
	rank           uint8 // its priority, from 0
	retried        bool  // its last job was a retry; they alternate with new jobs
	cursor         uint16
	delayed        int32

	fresh   fifo[entry]
	freed   heap[uint64]         // keys, by the offsets of jobs that have joined the lane out of order
	retries fifo[storage.Offset] // some may no longer be ready
}

func (t *tenant) delayed() (n int) {
	for _, l := range t.lanes {
		if l != nil {
			n += int(l.delayed)
		}
	}
	return n
}

func (l *lane) newJobs() int { return l.fresh.len() + len(l.freed) }

type entry struct {
	offset storage.Offset
	key    uint64
}

// A follower waits for its key. It may have started, if it did so before the queue had order.
type follower struct {
	offset storage.Offset
	lane   *lane
}

type job struct {
	lane       *lane // nil if it is foreign
	key        uint64
	since      uint32 // when it started, or the index learned of it; in seconds
	phase      phase
	onDisk     bool
	listed     bool // in lane.retries
	bequeathed bool // Assume has passed its key on
}

type phase uint8

const (
	idle phase = iota // counts for nothing, as while its acknowledgement is assumed
	running
	ready
	delayed
)

// New returns an empty index for q.
func New(q *queuestate.Queue) *Index {
	return &Index{
		flow:      q.Flow,
		paused:    slices.Clone(q.PausedTenants()),
		tenants:   map[string]*tenant{},
		holders:   map[uint64]storage.Offset{},
		followers: map[uint64]*fifo[follower]{},
		started:   map[storage.Offset]*job{},
	}
}

func (x *Index) queueLimit() limit  { return limit{x.flow.Concurrency, x.flow.Rate} }
func (x *Index) tenantLimit() limit { return limit{x.flow.TenantConcurrency, x.flow.TenantRate} }

// Configure takes over q's limits and pauses. It reports false if the labels have changed, and x is of no use.
func (x *Index) Configure(q *queuestate.Queue, now time.Duration) bool {
	f := q.Flow
	if f.TenantHeader != x.flow.TenantHeader || f.PriorityHeader != x.flow.PriorityHeader || f.OrderByKey != x.flow.OrderByKey {
		return false
	}
	if f == x.flow && slices.Equal(x.paused, q.PausedTenants()) {
		return true // another queue has changed
	}

	x.flow = f
	x.paused = slices.Clone(q.PausedTenants())
	x.sleepers = nil
	x.adapt(x.queueLimit(), now)

	for _, t := range x.tenants {
		t.adapt(x.tenantLimit(), now)
		if !t.paused {
			t.pausedAt = now
		}
		t.paused = x.isPaused(t.name)
		t.asleep = false
		x.offer(t, now)
		x.forget(t, now) // its rate may be gone
	}
	return true
}

func (x *Index) isPaused(name string) bool {
	_, found := slices.BinarySearch(x.paused, name)
	return found
}

// The bytes that the parts of an Index take, with the usual spare capacity of slices and maps.
const (
	entryBytes     = 20
	holderBytes    = 40
	followersBytes = 72
	startedBytes   = 56
	tenantBytes    = 180
	laneBytes      = 160
)

// Bytes estimates the memory of x.
func (x *Index) Bytes() int {
	keys := len(x.holders)*holderBytes + len(x.followers)*followersBytes
	return x.Len()*entryBytes + keys + len(x.started)*startedBytes + x.tenantBytes
}

func (x *Index) laneOf(l *Label, now time.Duration) *lane {
	t := x.tenants[l.Tenant]
	if t == nil {
		if len(x.tenants) >= x.forgetAt {
			x.forgetIdle(now)
		}
		t = &tenant{name: l.Tenant, paused: x.isPaused(l.Tenant)}
		x.tenants[t.name] = t
		x.tenantBytes += tenantBytes + len(t.name)
	}

	rank := cmp.Or(l.priority, usualPriority) - 1
	if t.lanes[rank] == nil {
		x.lanesMade++
		t.lanes[rank] = &lane{tenant: t, rank: rank, cursor: x.lanesMade}
		x.tenantBytes += laneBytes
	}
	return t.lanes[rank]
}

// forget drops a tenant without jobs, unless its rate still remembers one.
func (x *Index) forget(t *tenant, now time.Duration) {
	if t.jobs > 0 || t.due > now {
		return
	}

	delete(x.tenants, t.name)
	x.tenantBytes -= tenantBytes + len(t.name)
	for rank, l := range t.lanes {
		if l != nil {
			x.rings[rank].remove(l)
			x.tenantBytes -= laneBytes
		}
	}
	t.lanes = [priorities]*lane{}
}

func (x *Index) forgetIdle(now time.Duration) {
	for _, t := range x.tenants {
		x.forget(t, now)
	}
	x.forgetAt = 2*len(x.tenants) + 64
}

// enter counts a job, and reports whether it has its key. Otherwise it is a follower.
func (x *Index) enter(l *lane, o storage.Offset, key uint64) bool {
	x.jobs++
	l.tenant.jobs++
	if key == 0 {
		return true
	}

	if _, taken := x.holders[key]; !taken {
		x.holders[key] = o
		return true
	}
	x.followersOf(key).push(follower{o, l})
	return false
}

func (x *Index) followersOf(key uint64) *fifo[follower] {
	if x.followers[key] == nil {
		x.followers[key] = new(fifo[follower])
	}
	return x.followers[key]
}

func (x *Index) hasKey(o storage.Offset, key uint64) bool {
	holder, taken := x.holders[key]
	return key == 0 || (taken && holder == o)
}

// Add adds a record from the log, if q has yet to deliver it. The records must come once each, by rising offset, and
// after those of AddStarted.
func (x *Index) Add(q *queuestate.Queue, label *Label, now time.Duration) {
	switch {
	case !q.IsUndelivered(label.Offset):
	case label.Foreign:
		x.foreign.push(label.Offset)
	default:
		l := x.laneOf(label, now)
		if x.enter(l, label.Offset, label.key) {
			l.fresh.push(entry{label.Offset, label.key})
			x.offerLane(l, now)
		}
	}
}

// AddStarted adds a job that q has delivered, unless it is finished or x has it. onDisk says that it is there
// if the state does not have it.
func (x *Index) AddStarted(q *queuestate.Queue, label *Label, onDisk bool, now time.Duration) {
	if x.Has(label.Offset) || q.IsUndelivered(label.Offset) {
		return
	}

	j := &job{lane: x.laneOf(label, now), key: label.key, since: uint32(now / time.Second), onDisk: onDisk}
	x.started[label.Offset] = j
	x.enter(j.lane, label.Offset, j.key)
	x.follow(q, label.Offset, now)
}

// Len returns the number of jobs.
func (x *Index) Len() int { return x.jobs + x.foreign.len() }

// Has reports whether x has a job that was started.
func (x *Index) Has(o storage.Offset) bool { return x.started[o] != nil }

// Follow brings the started jobs up to date with the changes that q has had since the last call.
func (x *Index) Follow(q *queuestate.Queue, changes []queuestate.Change, now time.Duration) {
	// Only the last change of a job says whether it is on disk.
	for _, c := range changes {
		if j := x.started[c.Offset]; j != nil {
			j.onDisk = c.Parked
		}
	}

	for _, c := range changes {
		x.follow(q, c.Offset, now)
	}
}

func (x *Index) follow(q *queuestate.Queue, o storage.Offset, now time.Duration) {
	j := x.started[o]
	if j == nil {
		return
	}

	place, _ := q.Place(o)
	switch {
	case place == queuestate.Undelivered: // its lease is in flight
		return
	case j.lane == nil:
		delete(x.started, o)
		return
	case place == queuestate.Running:
		x.setPhase(j, running)
	case place == queuestate.Ready:
		x.setPhase(j, ready)
		x.list(o, j)
	case place == queuestate.Resting, j.onDisk && q.Shelf.Next != 0 && !q.HasTombstone(o):
		x.setPhase(j, delayed)
	default:
		x.finishStarted(o, j, now)
	}
	x.offer(j.lane.tenant, now)
}

// list enters a job in its lane's retries, if it may run.
func (x *Index) list(o storage.Offset, j *job) {
	if j.phase == ready && !j.listed && x.hasKey(o, j.key) {
		j.listed = true
		j.lane.retries.push(o)
	}
}

func (x *Index) setPhase(j *job, to phase) {
	count := func(n int) {
		switch j.phase {
		case running:
			x.running += n
			j.lane.tenant.running += n
		case delayed:
			x.delayed += n
			j.lane.delayed += int32(n)
		}
	}

	count(-1)
	j.phase = to
	count(1)
}

func (x *Index) finishStarted(o storage.Offset, j *job, now time.Duration) {
	if !x.hasKey(o, j.key) && !j.bequeathed { // it is a follower
		x.removeFollowers(j.key, func(f follower) bool { return f.offset == o })
	}

	x.setPhase(j, idle)
	delete(x.started, o)
	x.finish(j.lane, o, j.key, now)
}

func (x *Index) removeFollowers(key uint64, match func(follower) bool) {
	if behind := x.followers[key]; behind != nil {
		if behind.remove(match); behind.len() == 0 {
			delete(x.followers, key)
		}
	}
}

// finish undoes enter for a job that is in no list.
func (x *Index) finish(l *lane, o storage.Offset, key uint64, now time.Duration) {
	if key != 0 && x.hasKey(o, key) {
		x.passOn(key, now)
	}

	x.jobs--
	l.tenant.jobs--
	x.forget(l.tenant, now)
}

// passOn gives a key to its first follower, or frees it.
func (x *Index) passOn(key uint64, now time.Duration) {
	behind := x.followers[key]
	if behind == nil {
		delete(x.holders, key)
		return
	}

	heir := behind.pop()
	if behind.len() == 0 {
		delete(x.followers, key)
	}

	x.holders[key] = heir.offset
	if j := x.started[heir.offset]; j != nil {
		x.list(heir.offset, j)
	} else {
		heir.lane.freed.push(int64(heir.offset), key)
	}
	x.offerLane(heir.lane, now)
}

// Sweep drops all jobs that were canceled or removed, so that the counts are exact and their keys are free.
// It visits every job.
func (x *Index) Sweep(q *queuestate.Queue, now time.Duration) {
	for o, j := range x.started {
		if j.onDisk {
			x.follow(q, o, now) // the store may have lost it
		}
	}

	// Followers come first, so that no key is passed on to a job that has gone.
	gone := func(o storage.Offset) bool { return !q.IsUndelivered(o) && !x.Has(o) }
	for key := range x.followers {
		x.removeFollowers(key, func(f follower) bool {
			if !gone(f.offset) {
				return false
			}
			x.finish(f.lane, f.offset, 0, now)
			return true
		})
	}

	for _, t := range slices.Collect(maps.Values(x.tenants)) {
		for _, l := range t.lanes {
			if l != nil {
				x.sweepLane(l, gone, now)
			}
		}
		x.offer(t, now)
	}
}

func (x *Index) sweepLane(l *lane, gone func(storage.Offset) bool, now time.Duration) {
	freed := l.freed
	l.freed = nil
	for _, r := range freed {
		switch o := storage.Offset(r.rank); {
		case x.isObsolete(entry{o, r.value}):
		case gone(o):
			x.finish(l, o, r.value, now)
		default:
			l.freed.push(r.rank, r.value)
		}
	}

	l.fresh.remove(func(e entry) bool {
		if !gone(e.offset) {
			return false
		}
		x.finish(l, e.offset, e.key, now)
		return true
	})
	l.retries.remove(func(o storage.Offset) bool { return !x.Has(o) })
}

// Release frees the memory that past jobs have left in x. It visits every tenant if they have a rate.
func (x *Index) Release(now time.Duration) {
	const worthwhile = 1 << 20

	if x.flow.TenantRate > 0 || x.jobs == 0 {
		x.forgetIdle(now)
	}

	size := x.Bytes()
	if x.peakBytes = max(x.peakBytes, size); x.peakBytes < 4*size+worthwhile {
		return
	}

	x.peakBytes = size
	x.tenants = shrunk(x.tenants)
	x.holders = shrunk(x.holders)
	x.followers = shrunk(x.followers)
	x.started = shrunk(x.started)
}
