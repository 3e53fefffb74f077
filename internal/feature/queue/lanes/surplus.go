package lanes

import (
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// The state has a few thousand places for retries that are due, and postponed jobs return from disk in one line. The
// retries of a tenant that is paused or at its limit could take all those places, and hold up everyone's. The leader
// then defers them, so that they leave for the disk like any other delayed jobs.

const (
	minDeferral = time.Second
	maxDeferral = 10 * time.Minute

	// The retries of a paused tenant return after pausedDeferral, at pausedPace a second.
	pausedDeferral = time.Minute
	pausedPace     = 100
	// followerPace is that of retries which wait for their key. Only those from before the queue had order do.
	followerPace = 1000
)

// Surplus returns the ready retries that cannot start soon, as the items of a queuestate.Defer. A tenant keeps those
// that it would start within a second, and the others return twice as fast as it takes them.
func (x *Index) Surplus(q *queuestate.Queue, now time.Duration) (items []queuestate.Item) {
	held := map[*tenant][]storage.Offset{}
	var followers []storage.Offset
	for o := range q.Retries() {
		switch j := x.started[o]; {
		case j == nil || j.phase != ready:
		case x.allowance(j.lane.tenant, now) == 0:
			held[j.lane.tenant] = append(held[j.lane.tenant], o)
		case !x.hasKey(o, j.key):
			followers = append(followers, o)
		}
	}

	items = spread(items, followers, minDeferral, len(x.started), followerPace)
	for t, retries := range held {
		all := t.delayed + len(retries)
		if t.paused {
			items = spread(items, retries, pausedDeferral, all, pausedPace)
			continue
		}

		taken := max(t.pace.perSecond(now), int(x.flow.TenantRate))
		if t.full(x.tenantLimit()) { // its rate may be far higher
			taken = t.pace.perSecond(now)
		}
		items = spread(items, retries[min(taken, len(retries)):], minDeferral, all, max(2*taken, 1))
	}
	return items
}

// spread appends items that return after least, and within the time that all jobs take at a pace per second.
func spread(items []queuestate.Item, jobs []storage.Offset, least time.Duration, all, pace int) []queuestate.Item {
	span := min(time.Duration(all)*time.Second/time.Duration(pace), maxDeferral-least)
	for i, o := range jobs {
		delay := least + span*time.Duration(i)/time.Duration(len(jobs))
		items = append(items, queuestate.Item{Offset: o, Lease: queuestate.Token{Sequence: uint64(delay.Milliseconds())}})
	}
	return items
}
