//go:build integration

package service

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"
)

// A phase is a part of the run, relative to its events. A request belongs to the phase in which it began.
type phase string

const (
	uncounted phase = ""
	starting  phase = "start"
	before    phase = "before"
	during    phase = "during"
	after     phase = "after"
)

// A figure names one number of the report.
type figure struct {
	feature string
	phase   phase
	measure string
}

type request struct {
	feature   string
	phase     phase
	began     time.Time
	succeeded time.Time // zero if it has failed or not ended
	ended     bool
}

// A delivery takes the record of a request to a reader, a consumer or a worker.
type delivery struct {
	feature string
	machine int
	id      int
}

// anyMachine is the machine of a delivery that only one process gets.
const anyMachine = -1

// A ledger records what happens in a run. It is safe for concurrent use.
type ledger struct {
	mu           sync.Mutex
	current      phase
	requests     []request // by ID
	lastAttempts map[delivery]phase
	handled      map[delivery]time.Time // when a handler first succeeded
	dead         map[int]bool           // the IDs of the dead letters
	counts       map[figure]float64
}

func (l *ledger) enter(p phase) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current = p
}

func (l *ledger) phase() phase {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current
}

// call gives a request its ID, and records its result.
func (l *ledger) call(feature string, serve func(id int) error) {
	l.mu.Lock()
	id := len(l.requests)
	l.requests = append(l.requests, request{
		feature: feature,
		phase:   l.current,
		began:   time.Now(),
	})
	l.mu.Unlock()

	err := serve(id)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.requests[id].ended = true
	if err == nil {
		l.requests[id].succeeded = time.Now()
	}
}

// deliver records the call of a handler, and returns its result.
func (l *ledger) deliver(d delivery, handle func() error) error {
	l.mu.Lock()
	if _, repeated := l.lastAttempts[d]; repeated {
		l.counts[figure{d.feature, l.current, "repeats"}]++
	}
	l.lastAttempts[d] = l.current
	l.mu.Unlock()

	err := handle()

	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil && l.handled[d].IsZero() {
		l.handled[d] = time.Now()
	}
	return err
}

// deadLetter counts a letter in the phase of its last attempt, or else of its request.
func (l *ledger) deadLetter(id int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.dead[id] = true

	d := delivery{"group", anyMachine, id}
	if l.requests[id].feature == "enqueue" {
		d.feature = "queue"
	}
	l.counts[figure{d.feature, cmp.Or(l.lastAttempts[d], l.requests[id].phase), "dead-letters"}]++
}

func (l *ledger) add(feature, measure string, n float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[figure{feature, l.current, measure}] += n
}

func (l *ledger) set(f figure, n float64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[f] = n
}

// figures returns the report, with names of the form feature/phase/measure. Counts of zero are left out.
func (l *ledger) figures(s scenario) map[string]float64 {
	l.mu.Lock()
	defer l.mu.Unlock()

	// These are keyed by figures without a measure.
	attempts := map[figure]int{}
	latencies := map[figure][]time.Duration{}

	note := func(feature string, r request, succeeded time.Time) {
		for _, f := range []figure{{feature: feature, phase: r.phase}, {feature: "cluster", phase: r.phase}} {
			attempts[f]++
			if !succeeded.IsZero() {
				latencies[f] = append(latencies[f], succeeded.Sub(r.began))
			}
		}
	}

	for id, r := range l.requests {
		note(r.feature, r, r.succeeded)
		if r.succeeded.IsZero() {
			continue
		}

		for _, d := range s.deliveriesOf(r.feature, id) {
			note(d.feature, r, l.handled[d])
		}
	}

	report := map[string]float64{}
	put := func(f figure, measure string, n float64) {
		if f.phase != uncounted {
			report[fmt.Sprint(f.feature, "/", f.phase, "/", measure)] = n
		}
	}

	for f, n := range l.counts {
		put(f, f.measure, n)
	}
	for f, n := range attempts {
		sorted := slices.Sorted(slices.Values(latencies[f]))
		put(f, "calls", float64(n))
		put(f, "success", float64(len(sorted))/float64(n))

		if len(sorted) > 0 && f.feature != "cluster" {
			put(f, "median-ms", 1000*sorted[len(sorted)/2].Seconds())
			put(f, "p95-ms", 1000*sorted[len(sorted)*95/100].Seconds())
		}
	}
	return report
}

// unsettled counts the calls that have not ended, and the acknowledged records that have reached neither their
// handler nor the dead letters. Its names are those of figures.
func (l *ledger) unsettled(s scenario) map[string]float64 {
	l.mu.Lock()
	defer l.mu.Unlock()

	counts := map[string]float64{}
	for id, r := range l.requests {
		if !r.ended {
			counts[r.feature+"/end/stuck"]++
		}
		if r.succeeded.IsZero() {
			continue
		}

		for _, d := range s.deliveriesOf(r.feature, id) {
			isLetter := d.machine == anyMachine && l.dead[id]
			if l.handled[d].IsZero() && !isLetter {
				counts[d.feature+"/end/missing"]++
			}
		}
	}
	return counts
}

// deliveriesOf returns the deliveries that must follow a successful request.
func (s scenario) deliveriesOf(feature string, id int) (all []delivery) {
	for _, w := range s.workloads {
		switch {
		case w.needs != feature || w.share > 0:
		case w.feature == "reader":
			for _, machine := range s.machines {
				all = append(all, delivery{w.feature, machine, id})
			}
		default:
			all = append(all, delivery{w.feature, anyMachine, id})
		}
	}
	return all
}
