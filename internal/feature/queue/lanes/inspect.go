package lanes

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/queue"
)

// Tenants returns the named tenants or, without names, the paused ones and a number of those with the most jobs.
// The counts are exact after Sweep.
func (x *Index) Tenants(names []string, most int) (all queue.Tenants) {
	var busy []*tenant
	for _, t := range x.tenants {
		if t.jobs > 0 && !t.paused {
			busy = append(busy, t)
		}
	}
	all.Count = len(busy) + len(x.paused)

	if len(names) == 0 {
		slices.SortFunc(busy, func(a, b *tenant) int {
			if a.jobs != b.jobs {
				return b.jobs - a.jobs
			}
			return cmp.Compare(a.name, b.name)
		})
		names = slices.Clone(x.paused)
		for _, t := range busy[:min(len(busy), most)] {
			names = append(names, t.name)
		}
	}

	for _, name := range names {
		described := queue.Tenant{Name: name, Paused: x.isPaused(name)}
		if t := x.tenants[name]; t != nil {
			described.Depth = int64(t.jobs)
			described.Leased = int64(t.running)
			described.Delayed = int64(t.delayed())
		}
		all.List = append(all.List, described)
	}

	slices.SortFunc(all.List, func(a, b queue.Tenant) int { return cmp.Or(cmp.Compare(b.Depth, a.Depth), cmp.Compare(a.Name, b.Name)) })
	return all
}

// JobsOf returns a tenant's jobs below an offset, the lowest first, until the sets have a cost. They are unfinished
// after Sweep.
func (x *Index) JobsOf(name string, below storage.Offset, maxCost int) *queuestate.Sets {
	t := x.tenants[name]
	if t == nil {
		return new(queuestate.Sets)
	}

	// A follower is behind a job of its own tenant, unless two hashes collide.
	all := make([]storage.Offset, 0, t.jobs)
	add := func(o storage.Offset, key uint64) {
		all = append(all, o)
		if behind := x.followers[key]; behind != nil && x.hasKey(o, key) {
			for _, f := range behind.all() {
				if f.lane.tenant == t {
					all = append(all, f.offset)
				}
			}
		}
	}

	for _, l := range t.lanes {
		if l == nil {
			continue
		}
		for _, e := range l.fresh.all() {
			add(e.offset, e.key)
		}
		for _, r := range l.freed {
			add(storage.Offset(r.rank), r.value)
		}
	}
	for o, j := range x.started {
		if j.lane != nil && j.lane.tenant == t {
			add(o, j.key)
		}
	}
	slices.Sort(all)

	sets := new(queuestate.Sets)
	for _, o := range all {
		if o >= below || sets.Stored.Cost()+sets.Others.Cost() >= maxCost {
			break
		}
		if j := x.started[o]; j != nil && j.onDisk {
			sets.Stored.Add(o, o+1)
		} else {
			sets.Others.Add(o, o+1)
		}
	}
	return sets
}

// Explain says what an unfinished job waits for, unless it runs. The label matters only if it has not started.
// unread says that x does not have it yet.
func (x *Index) Explain(label Label, unread bool, now time.Duration) queue.Explanation {
	j := x.started[label.Offset]
	if j != nil && j.lane != nil {
		label.Tenant = j.lane.tenant.name
		label.key = j.key
	}
	t := cmp.Or(x.tenants[label.Tenant], new(tenant))

	reason := queue.WaitsForWorker
	switch holder, taken := x.holders[label.key]; {
	case x.isPaused(label.Tenant):
		reason = queue.WaitsForTenantResume
	case j != nil && j.phase == delayed:
		reason = queue.WaitsForRetry
	case unread:
		reason = queue.WaitsForLeader
	case taken && holder != label.Offset:
		return queue.Explanation{Reason: queue.WaitsForKey, Behind: holder}
	case t.full(x.tenantLimit()):
		reason = queue.WaitsForTenantConcurrency
	case now < t.bound:
		reason = queue.WaitsForTenantRate
	case x.full(x.queueLimit()):
		reason = queue.WaitsForConcurrency
	case now < x.bound:
		reason = queue.WaitsForRate
	}
	return queue.Explanation{Reason: reason}
}

// startedGrace is for how long a job that has started is still excused. It may have waited for a rate for hours.
const startedGrace = 10 * time.Minute

// OldestUnexcused returns the lowest offset of a job that neither waits for a paused tenant nor for a rate, or ext.NoHold.
// It visits every tenant and every started job.
func (x *Index) OldestUnexcused(now time.Duration) storage.Offset {
	oldest := ext.NoHold
	excused := func(t *tenant) bool { return t.paused || now < t.bound || now < x.bound }
	hasRate := x.flow.Rate > 0 || x.flow.TenantRate > 0

	// A follower is behind a job with a lower offset.
	for o, j := range x.started {
		recent := hasRate && now-time.Duration(j.since)*time.Second < startedGrace
		if j.lane != nil && !j.lane.tenant.paused && !recent {
			oldest = min(oldest, o)
		}
	}
	for _, t := range x.tenants {
		for _, l := range t.lanes {
			if l != nil && l.fresh.len() > 0 && !excused(t) {
				oldest = min(oldest, l.fresh.all()[0].offset)
			}
			if l != nil && len(l.freed) > 0 && !excused(t) {
				oldest = min(oldest, storage.Offset(l.freed[0].rank))
			}
		}
	}
	return oldest
}
