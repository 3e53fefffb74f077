package lanes

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// enough is the number of jobs at which Available stops counting.
const enough = 1024

func (x *Index) allowance(t *tenant, now time.Duration) int {
	if t.paused {
		return 0
	}
	return t.allows(x.tenantLimit(), now)
}

// offer puts those of t's lanes into their rings that may start a job, and takes the others out.
func (x *Index) offer(t *tenant, now time.Duration) {
	allowed := x.allowance(t, now) > 0
	waiting := false
	for rank, l := range t.lanes {
		if l == nil {
			continue
		}

		hasJobs := l.newJobs()+l.retries.len() > 0
		waiting = waiting || hasJobs
		if allowed && hasJobs {
			x.rings[rank].add(l)
		} else {
			x.rings[rank].remove(l)
		}
	}

	// The end of a job or of a pause offers the tenant again, but the passing of time does not.
	if wait := t.wait(now); waiting && wait > 0 && !t.asleep {
		t.asleep = true
		x.sleepers.push(int64(now+wait), t)
	}
}

// offerLane is offer after a lane has got a job.
func (x *Index) offerLane(l *lane, now time.Duration) {
	if l.next == nil {
		x.offer(l.tenant, now)
	}
}

// Wake ends the waits for rates that are over. It returns the time until the next may end, or 0.
func (x *Index) Wake(now time.Duration) time.Duration {
	for len(x.sleepers) > 0 && x.sleepers[0].rank <= int64(now) {
		t := x.sleepers.pop().value
		t.asleep = false
		x.offer(t, now)
	}

	switch wait := x.wait(now); {
	case wait > 0:
		return wait
	case len(x.sleepers) > 0:
		return time.Duration(x.sleepers[0].rank) - now
	}
	return 0
}

// Available estimates how many jobs Pick would return. It is 0 only if there are none. except is as for Pick.
func (x *Index) Available(q *queuestate.Queue, except []storage.Offset, now time.Duration) int {
	x.Wake(now)
	room := q.RoomForNew()
	foreign := min(x.foreign.len(), room, enough)
	limit := min(x.allows(x.queueLimit(), now), enough)

	n := 0
	for rank := range x.rings {
		l := x.rings[rank].first
		for left := x.rings[rank].len; left > 0 && n < limit; left-- {
			newJobs := min(l.newJobs(), room, x.allowance(l.tenant, now))
			room -= newJobs
			n += min(newJobs+l.retriesExcept(except), x.allowance(l.tenant, now))
			l = l.next
		}
	}
	return min(n, limit) + foreign
}

func (l *lane) retriesExcept(except []storage.Offset) int {
	n := l.retries.len()
	for i := 0; len(except) > 0 && i < l.retries.len(); i++ {
		if contains(except, l.retries.all()[i]) {
			n--
		}
	}
	return n
}

func contains(sorted []storage.Offset, o storage.Offset) bool {
	_, found := slices.BinarySearch(sorted, o)
	return found
}

// A Request says which jobs Pick may return.
type Request struct {
	Start  storage.Offset   // of the log
	Limit  int              // of jobs
	Ahead  int              // further jobs, which are added only while none is a retry
	Except []storage.Offset // retries to leave out, rising
}

// Pick returns the next jobs. They count as running until Settle has seen otherwise.
func (x *Index) Pick(q *queuestate.Queue, r Request, now time.Duration) (all []queuestate.Candidate) {
	x.Wake(now)
	hasRoom := func() bool { return len(x.picked) < q.RoomForNew() }

	// The lease of a foreign record only settles it, so it counts against no limit.
	for x.foreign.len() > 0 && len(all) < r.Limit && hasRoom() {
		if o := x.foreign.pop(); q.IsUndelivered(o) && o >= r.Start {
			x.started[o] = new(job)
			x.picked = append(x.picked, o)
			all = append(all, queuestate.Candidate{Offset: o})
		}
	}

	for rank := range x.rings {
		turns := &x.rings[rank]
		for misses := 0; misses < turns.len && len(all) < r.Limit+r.Ahead && x.allows(x.queueLimit(), now) > 0; {
			l := turns.first
			if len(all) >= r.Limit && l.retries.len() > 0 {
				return all
			}

			c, ok := x.take(q, l, &r, hasRoom(), now)
			if ok {
				x.start(l, c.Offset, now)
				all = append(all, c)
				misses = 0
			}
			if c.Retry {
				r.Ahead = 0
			}

			turns.remove(l)
			if x.offer(l.tenant, now); !ok && l.next != nil {
				misses++ // its jobs are excepted, or the state has no room
			}
		}
	}
	return all
}

func (x *Index) start(l *lane, o storage.Offset, now time.Duration) {
	if x.running == 0 && (x.lastStart == 0 || now-x.lastStart > boundFor) {
		x.busySince = now
	}
	x.lastStart = max(now, 1)
	x.pace.count(now)

	x.setPhase(x.started[o], running)
	x.spend(x.queueLimit(), now)
	l.tenant.spend(x.tenantLimit(), now)
	l.tenant.pace.count(now)
	x.picked = append(x.picked, o)
}

// take removes a lane's next job, which is then in x.started. room says that the state has a place for a new job.
func (x *Index) take(q *queuestate.Queue, l *lane, r *Request, room bool, now time.Duration) (c queuestate.Candidate, ok bool) {
	if !l.retried {
		c, ok = x.takeRetry(q, l, r)
	}
	if !ok && room {
		c, ok = x.takeNew(q, l, r.Start, now)
	}
	if !ok {
		c, ok = x.takeRetry(q, l, r)
	}

	l.retried = c.Retry
	c.Lane = l.cursor
	return c, ok
}

func (x *Index) takeRetry(q *queuestate.Queue, l *lane, r *Request) (queuestate.Candidate, bool) {
	for range l.retries.len() {
		o := l.retries.pop()
		j := x.started[o]
		if j != nil && j.phase == ready && contains(r.Except, o) {
			l.retries.push(o)
			continue
		}
		if j == nil {
			continue
		}

		// If the log has lost its record, the next command removes the job.
		j.listed = false
		if _, body := q.Place(o); j.phase == ready && (o >= r.Start || body != "") {
			return queuestate.Candidate{Offset: o, Retry: true, Body: body}, true
		}
	}
	return queuestate.Candidate{}, false
}

func (x *Index) takeNew(q *queuestate.Queue, l *lane, start storage.Offset, now time.Duration) (queuestate.Candidate, bool) {
	for l.newJobs() > 0 {
		var e entry
		if len(l.freed) > 0 && (l.fresh.len() == 0 || storage.Offset(l.freed[0].rank) < l.fresh.all()[0].offset) {
			next := l.freed.pop()
			e = entry{storage.Offset(next.rank), next.value}
		} else {
			e = l.fresh.pop()
		}

		switch {
		case x.isObsolete(e):
		case !q.IsUndelivered(e.offset) || e.offset < start:
			x.finish(l, e.offset, e.key, now)
		default:
			x.started[e.offset] = &job{lane: l, key: e.key, since: uint32(now / time.Second)}
			return queuestate.Candidate{Offset: e.offset}, true
		}
	}
	return queuestate.Candidate{}, false
}

// isObsolete reports whether a lane's entry is left from an assumption that was wrong.
func (x *Index) isObsolete(e entry) bool { return !x.hasKey(e.offset, e.key) || x.Has(e.offset) }

// An assumption is that a job's acknowledgement will take effect.
type assumption struct {
	offset storage.Offset
	heir   follower // that has got its key; zero if it has kept that
}

// Assume frees the places and keys of jobs whose acknowledgements precede the next leases in their command. The jobs of
// one key would otherwise need two commands each. The state voids those leases if an acknowledgement is stale.
func (x *Index) Assume(q *queuestate.Queue, acks []queuestate.Item, now time.Duration) {
	for _, item := range acks {
		j := x.started[item.Offset]
		if j == nil || j.phase != running || !q.Holds(item) {
			continue
		}

		a := assumption{offset: item.Offset}
		if behind := x.followers[j.key]; behind != nil && x.hasKey(item.Offset, j.key) && !x.Has(behind.all()[0].offset) {
			a.heir = behind.all()[0]
			j.bequeathed = true
			x.passOn(j.key, now)
		}

		x.assumed = append(x.assumed, a)
		x.setPhase(j, idle)
		x.offer(j.lane.tenant, now)
	}
}

// Settle undoes the choices since its last call that have not taken effect. It follows each command, even one that has
// failed, and Follow must precede it. It reports false if it cannot, and x is of no use.
func (x *Index) Settle(q *queuestate.Queue, now time.Duration) bool {
	for _, o := range slices.Backward(x.picked) {
		if place, _ := q.Place(o); place != queuestate.Running && x.Has(o) {
			x.unpick(q, o, now)
		}
	}

	for _, a := range x.assumed {
		j := x.started[a.offset]
		if j != nil && j.bequeathed {
			if !x.hasKey(a.heir.offset, j.key) || x.Has(a.heir.offset) {
				return false
			}
			behind := x.followersOf(j.key)
			behind.replace(slices.Insert(behind.all(), 0, a.heir))
			x.holders[j.key] = a.offset
			j.bequeathed = false
		}
		x.follow(q, a.offset, now)
	}

	x.picked = x.picked[:0]
	x.assumed = x.assumed[:0]
	return true
}

// unpick gives a job that was not leased its turn back, as when it did not fit in the response.
func (x *Index) unpick(q *queuestate.Queue, o storage.Offset, now time.Duration) {
	j := x.started[o]
	l := j.lane
	if l == nil {
		delete(x.started, o)
		x.foreign.push(o)
		return
	}

	x.refund(x.queueLimit())
	l.tenant.refund(x.tenantLimit())
	if q.IsUndelivered(o) {
		x.setPhase(j, idle)
		delete(x.started, o)
		l.freed.push(int64(o), j.key)
	}
	x.follow(q, o, now)

	turns := &x.rings[l.rank]
	turns.remove(l)
	if x.offer(l.tenant, now); l.next != nil {
		turns.first = l
	}
}
