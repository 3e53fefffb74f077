//go:build integration

package service

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// A scenario is all that a seed decides. It must not depend on the build, so capacities and latencies are
// estimates, and not measurements.
type scenario struct {
	seed      uint64
	aged      bool // the cluster has a past when the service starts
	members   int
	machines  []int // where the service runs: the number of a member, or members and above for a client
	workloads []workload
	events    []event

	syncTime     time.Duration // the median
	syncSpread   float64       // the standard deviation of its logarithm
	slowDisks    bool          // the load keeps the disks busy, which takes disks far below supportedDisk
	memberDelay  time.Duration // of each link, one way
	clientDelay  time.Duration
	thinClients  bool // the load keeps the clients' links busy
	ownTransport bool // the nodes use a host's transport, which delivers all responses in order

	archive        bool          // the members archive, and run and stop as those of package service do
	stopTimeout    time.Duration // of those
	disposable     bool
	restartsAtOnce bool // a process restarts when it has stopped, and not at the end of the event
	declared       int  // the topics whose retention each start of a process raises

	calls       float64 // about how many the whole run makes, which decides its cost
	load        float64 // the share of the capacity that they use
	recordBytes int
	patience    float64 // the deadline, in multiples of the usual latency; 0 is none
	cancels     bool    // callers cancel instead of setting a deadline, as HTTP clients do

	partitions      uint32
	metricsReplicas uint32
	maxAttempts     int
	jobsAtOnce      int
	burst           int  // the other requests that arrive at once
	slowJobs        bool // some jobs take seconds
}

func oneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func draw(seed uint64) scenario {
	const ms = time.Millisecond
	random := rand.New(rand.NewPCG(seed, 0))

	s := scenario{
		seed:            seed,
		aged:            seed%2 == 0,
		slowDisks:       seed%3 == 0,
		members:         oneOf(random, 3, 3, 3, 4, 5, 5),
		syncTime:        oneOf(random, 1*ms, 4*ms, 10*ms, 10*ms, 30*ms, 80*ms),
		syncSpread:      oneOf(random, 0.1, 0.4, 0.7),
		memberDelay:     oneOf(random, ms/10, ms/4, ms),
		clientDelay:     oneOf(random, ms/4, ms, 10*ms, 20*ms),
		thinClients:     random.IntN(3) == 0,
		calls:           oneOf(random, 1200.0, 2400, 4800),
		load:            0.2 + 0.1*float64(random.IntN(8)),
		recordBytes:     oneOf(random, 500, 2000, 8000),
		patience:        oneOf(random, 1.3, 1.6, 2, 3, 6, 20, 100, 0),
		cancels:         random.IntN(4) == 0,
		partitions:      oneOf[uint32](random, 1, 3, 6),
		metricsReplicas: oneOf[uint32](random, 1, 1, 3),
		maxAttempts:     oneOf(random, 1, 1, 3),
		jobsAtOnce:      oneOf(random, 1, 30),
		burst:           oneOf(random, 1, 1, 1, 20),
		slowJobs:        random.IntN(2) == 0,
		ownTransport:    random.IntN(5) < 2,
		archive:         random.IntN(5) < 2,
		stopTimeout:     oneOf(random, 10*time.Second, time.Minute),
		disposable:      random.IntN(5) == 0,
		restartsAtOnce:  random.IntN(2) == 0,
		declared:        oneOf(random, 0, 0, 0, 0, 0, 0, 5, 5, 5, 5, 5, 400),
	}

	const clients = 2
	s.machines = random.Perm(s.members + clients)[:1+random.IntN(3)]

	// A feature that reads is drawn together with the writes that it needs.
	for s.writers() == 0 {
		s.workloads = nil
		for _, w := range workloads {
			if w.feature == "get-large" && s.thinClients {
				continue // those links have no capacity for it
			}
			if (w.needs == "" || s.has(w.needs)) && random.Float64() < w.chance {
				s.workloads = append(s.workloads, w)
			}
		}
	}

	s.events = drawEvents(random, s)
	if e, drawn := drawBulkEvent(s); drawn {
		s.events = []event{e}
		s.ownTransport = false // it would hide the progress of large calls
	}

	if s.aged {
		s.workloads = append(s.workloads, drawNewcomers(seed)...)
	}
	return s
}

func (s scenario) has(feature string) bool {
	return slices.ContainsFunc(s.workloads, func(w workload) bool { return w.feature == feature })
}

// workload returns a workload that the scenario has.
func (s scenario) workload(feature string) workload {
	return s.workloads[slices.IndexFunc(s.workloads, func(w workload) bool { return w.feature == feature })]
}

func (s scenario) writers() (n int) {
	for _, w := range s.workloads {
		if w.copies > 0 {
			n++
		}
	}
	return n
}

// rate returns the calls per second of a workload.
func (s scenario) rate(w workload) float64 {
	duration := warmUp + 2*calm
	for _, e := range s.events {
		duration = max(duration, warmUp+2*calm+e.at+e.length+recovery)
	}
	rate := s.calls / duration.Seconds() / float64(s.writers()) * w.share

	// Workers and transactors take one job or transaction at a time, which limits their capacity too.
	if w.serialWrites > 0 {
		capacity := float64(workers*len(s.machines)) / (w.serialWrites * s.usualLatency().Seconds())
		rate = min(rate, s.load*capacity)
	}
	return rate
}

// bandwidth returns the bytes per second of a disk that the writes keep busy for the share load of its time.
func (s scenario) bandwidth() (bytes float64) {
	const overhead = 150 // of a request's entries
	for _, w := range s.workloads {
		if w.copies > 0 {
			bytes += s.rate(w) * (w.copies*float64(s.recordBytes) + overhead)
		}
	}

	// On a slower disk, the writes of an idle cluster would matter. They grow with the number of topics.
	return max(bytes/s.load, 30_000, 1000*float64(s.declared))
}

// supportedDisk is the lowest rate of a disk, in bytes per second, at which docs/guarantees.md promises any speed.
const supportedDisk = 10_000_000

// diskRate returns the bytes per second that each disk syncs.
func (s scenario) diskRate() float64 {
	if s.slowDisks {
		return s.bandwidth()
	}
	return max(s.bandwidth(), supportedDisk)
}

// isSupported reports whether the members' disks and links are within the supported conditions.
// Their links are fast and short, unless one crawls.
func (s scenario) isSupported() bool {
	crawls := slices.ContainsFunc(s.events, func(e event) bool { return e.kind == crawl })
	return s.diskRate() >= supportedDisk && !crawls
}

// usualLatency estimates the time of one write on a quorum. A write waits for half of the sync in progress,
// and then for its own. A busy disk makes each sync longer.
func (s scenario) usualLatency() time.Duration {
	sync := float64(s.syncTime) * math.Exp(s.syncSpread*s.syncSpread/2) / (1 - s.load)

	delay := s.memberDelay
	if slices.Max(s.machines) >= s.members {
		delay = s.clientDelay
	}
	return time.Duration(1.5*sync) + 6*s.memberDelay + 2*delay
}

func (s scenario) nameOf(machine int) string {
	if machine >= s.members {
		return fmt.Sprint("client ", machine-s.members)
	}
	return fmt.Sprint("member ", machine)
}

func (s scenario) String() string {
	var features, machines []string
	for _, w := range s.workloads {
		features = append(features, w.feature)
	}
	for _, m := range s.machines {
		machines = append(machines, s.nameOf(m))
	}

	text := fmt.Sprintf("%s on %s; %d members, syncs of %v (spread %.1f), load %.0f%% of %.0f KB/s, patience %v x %v, cancels %t, "+
		"thin clients %t, metrics replicas %d, attempts %d",
		strings.Join(features, " "), strings.Join(machines, ", "), s.members, s.syncTime, s.syncSpread, 100*s.load, s.bandwidth()/1000,
		s.patience, s.usualLatency().Round(time.Millisecond), s.cancels, s.thinClients, s.metricsReplicas, s.maxAttempts)

	text += fmt.Sprintf(", clients %v away, bursts of %d, %d declared", s.clientDelay, s.burst, s.declared)
	for _, trait := range []struct {
		drawn bool
		name  string
	}{
		{s.aged, "aged"},
		{s.slowDisks, "disks of that rate"},
		{s.slowJobs, "slow jobs"},
		{s.ownTransport, "own transport"},
		{s.archive, fmt.Sprint("archive with a stop timeout of ", s.stopTimeout)},
		{s.disposable, "disposable"},
		{s.restartsAtOnce, "restarts at once"},
	} {
		if trait.drawn {
			text += ", " + trait.name
		}
	}

	for _, e := range s.events {
		subject := s.nameOf(e.machine)
		if e.others > 0 {
			subject += fmt.Sprintf(" and %d more", e.others)
		}
		if e.kind == crawlingPath || e.kind == fullDisks {
			subject = "the cluster"
		}
		text += fmt.Sprintf("; %s of %s at %v for %v", e.kind, subject, e.at, e.length)
	}
	return text
}
