package lanes

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
)

// The state has a few thousand places for retries that are due, and postponed jobs return from disk in one line. The
// retries of one lane could take all those places, and hold up everyone's jobs. The leader then defers them, so that they
// leave for the disk like any other delayed jobs.

const (
	minDeferral = time.Second
	maxDeferral = 10 * time.Minute

	// The retries of a paused tenant return at pausedPace a second, after as long as it has been paused, because each
	// return copies them.
	pausedPace        = 100
	minPausedDeferral = 30 * time.Second
	// leastPace is the least at which retries return if their pace was only observed. It may be that of an outage, in
	// which each attempt times out.
	leastPace = 50
	// followerPace is that of retries which wait for their key. Only those from before the queue had order do.
	followerPace = 1000
)

// Surplus returns the ready retries that cannot start soon, as the items of a queuestate.Defer. A lane keeps those that
// could start within a second, and the others return twice as fast as that. full says that the state is short of room,
// and not only the line from disk is blocked.
func (x *Index) Surplus(q *queuestate.Queue, full bool, now time.Duration) (items []queuestate.Item) {
	byLane := map[*lane][]storage.Offset{}
	var followers []storage.Offset
	for o := range q.Retries() {
		switch j := x.started[o]; {
		case j == nil || j.phase != ready:
		case x.hasKey(o, j.key):
			byLane[j.lane] = append(byLane[j.lane], o)
		default:
			followers = append(followers, o)
		}
	}

	// Without workers, nothing is held up, and their pace is unknown.
	busy := x.lastStart != 0 && now-x.busySince >= time.Second && (x.running > 0 || now < x.bound)

	items = spread(items, followers, minDeferral, len(x.started), followerPace)
	for l, retries := range byLane {
		t := l.tenant
		all := int(l.delayed) + len(retries)

		perSecond, least := 0, leastPace
		switch {
		case x.isAlone(l), !full && x.delayed == int(l.delayed): // it holds up nobody
			continue
		case t.paused:
			after := min(max(now-t.pausedAt, minPausedDeferral), maxDeferral/2)
			items = spread(items, retries, after, max(all, int(after.Seconds())*pausedPace), pausedPace)
			continue
		case t.full(x.tenantLimit()):
			perSecond = t.pace.perSecond()
		case t.wait(now) > 0:
			perSecond, least = int(x.flow.TenantRate), 1
		case busy:
			perSecond = x.pace.perSecond()
		default:
			continue
		}
		items = spread(items, retries[min(perSecond, len(retries)):], minDeferral, all, max(2*perSecond, least))
	}
	return items
}

// isAlone reports whether a lane has all jobs. A lane of its tenant that has emptied counts as another.
func (x *Index) isAlone(l *lane) bool {
	isOther := func(other *lane) bool { return other != nil && other != l }
	return x.jobs == l.tenant.jobs && !slices.ContainsFunc(l.tenant.lanes[:], isOther)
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
