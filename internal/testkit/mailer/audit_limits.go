package mailer

import (
	"cmp"
	"slices"
	"time"
)

// Each new leader allows another burst. The audit takes it that rateWindow has at most leadersInWindow of them.
const (
	rateWindow      = 4 * time.Second
	leadersInWindow = 3
)

// ofTenant returns the events of a tenant's jobs.
func ofTenant(events []Event, tenant string) []Event {
	return slices.DeleteFunc(slices.Clone(events), func(e Event) bool { return e.Job.Tenant != tenant })
}

func (a *audit) checkConcurrency() {
	const all, each = "Concurrency is exceeded", "a tenant's concurrency is exceeded"

	a.Leases = a.checkOverlap(all, a.events[Held], a.promised.Concurrency)
	for _, tenant := range tenants {
		a.TenantLeases = max(a.TenantLeases, a.checkOverlap(each, ofTenant(a.events[Held], tenant), a.promised.TenantConcurrency))
	}

	for _, e := range a.events[Counted] {
		if e.Leased > int64(a.promised.Concurrency) {
			a.violations.Add(all, "Status counts %d at %s", e.Leased, stamp(e.At))
		}
	}
	for _, e := range a.events[TenantCounted] {
		if e.Leased > int64(a.promised.TenantConcurrency) {
			a.violations.Add(each, "Tenants counts %d for %q at %s", e.Leased, e.Tenant, stamp(e.At))
		}
	}
}

// checkOverlap checks the number of leases that were held at once, and returns the largest.
func (a *audit) checkOverlap(rule string, held []Event, limit int) (most int) {
	// In virtual time, one lease can end and the next begin within an instant, so the shorter goes first.
	byTime := func(a, b Event) int { return cmp.Or(a.Began.Compare(b.Began), a.At.Compare(b.At)) }

	var open []Event
	for _, e := range slices.SortedFunc(slices.Values(held), byTime) {
		open = append(slices.DeleteFunc(open, func(o Event) bool { return !o.At.After(e.Began) }), e)
		most = max(most, len(open))

		var offsets []int64
		for _, o := range open {
			offsets = append(offsets, int64(o.Offset))
		}
		if len(open) > limit {
			a.violations.Add(rule, "%v have leases at %s", offsets, stamp(e.Began))
		}
		if slices.Index(offsets, int64(e.Offset)) < len(open)-1 {
			a.violations.Add("a job has two leases", "%d at %s", e.Offset, stamp(e.Began))
		}
	}
	return most
}

func (a *audit) checkRates() {
	a.checkRate("Rate is exceeded", a.events[Started], a.promised.Rate)
	for _, tenant := range tenants {
		a.checkRate("a tenant's rate is exceeded", ofTenant(a.events[Started], tenant), a.promised.TenantRate)
	}
}

// checkRate checks the window that begins when each job was made. Deliveries can be held up on their way and then arrive
// together, so it counts only those that were certainly leased within the window, because their jobs were made in it.
func (a *audit) checkRate(rule string, started []Event, rate float64) {
	checked := map[int64]bool{}
	for _, first := range started {
		from := first.Job.Made
		if checked[from.UnixNano()] {
			continue
		}
		checked[from.UnixNano()] = true

		count := 0
		i, _ := slices.BinarySearchFunc(started, from, func(e Event, t time.Time) int { return e.At.Compare(t) })
		for _, e := range started[i:] {
			length := e.At.Sub(from)
			if length > rateWindow {
				break
			}
			if !e.Job.Made.Before(from) {
				count++
			}

			if float64(count) > rate*length.Seconds()+leadersInWindow*(1+rate/4) {
				a.violations.Add(rule, "%d deliveries within %v of %s", count, length, stamp(from))
				break
			}
		}
	}
}

// checkPauses checks that a job which is made during its tenant's pause does not start before a resume can have ended that.
func (a *audit) checkPauses() {
	for _, pause := range a.events[Paused] {
		i := slices.IndexFunc(a.events[Resuming], func(e Event) bool {
			return e.Tenant == pause.Tenant && !a.endOf(e, Resumed).Before(pause.Began)
		})
		during := func(t time.Time) bool { return t.After(pause.At) && (i < 0 || t.Before(a.events[Resuming][i].At)) }

		for _, l := range a.lives {
			if l.Tenant == pause.Tenant && during(l.Made) {
				a.PausedJobs++
			}
		}
		for _, e := range a.events[Started] {
			if e.Job.Tenant == pause.Tenant && during(e.Job.Made) && during(e.At) {
				a.violations.Add("a paused tenant's job has started", "%d at %s, paused at %s", e.Offset, stamp(e.At), stamp(pause.At))
			}
		}
	}
}
