package overload

import (
	"container/heap"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// The model runs a rule for each sender against a disk with group commit. It is a discrete-event simulation without
// goroutines, so a minute of calls costs milliseconds.

// A scene is a service and what happens to it.
type scene struct {
	seed uint64

	capacity    float64       // the calls per second that the disk writes
	sync        time.Duration // the median time of a sync, without its calls
	sigma       float64       // of the logarithm of that time
	stages      int           // the syncs that a call waits for in turn, as on a leader and a follower
	distance    time.Duration // the round trip of the network
	checkpoints bool          // a quarter of the disk's time goes into stalls of 0.8 s
	drops       bool          // a call whose caller has left is dropped from the disk's queue

	load    float64 // as a fraction of capacity
	senders int
	timeout time.Duration // the median patience of the callers
	mixed   bool          // their patience varies widely
	cancels bool          // they have no deadlines, and cancel instead

	trouble    trouble
	troubleFor time.Duration
	wasFast    bool // syncs took a twentieth of their time until the trouble was over
}

// A trouble is a passing event that begins at troubleAt.
type trouble string

const (
	calm  trouble = "calm"
	stall trouble = "stall" // no sync ends
	surge trouble = "surge" // the load is three times the capacity

	troubleAt = 3 * time.Second
	// recovery is the time after a trouble from which calls are counted.
	recovery = 10 * time.Second
)

// An outcome describes the calls that arrived after the recovery.
type outcome struct {
	calls, succeeded, shed int
	latencies              []time.Duration // of the successful calls
}

// share returns the percentage of calls that succeeded.
func (o outcome) share() float64 { return 100 * float64(o.succeeded) / float64(o.calls) }

// A sender is a rule and its waiters, the newest last.
type sender struct {
	rule    rule
	waiting []*request
}

type request struct {
	sender            *sender
	arrived           time.Time
	timeout, patience time.Duration
	call              call
	began, ended      bool
}

type event struct {
	at time.Duration
	do func()
}

// An agenda is a heap of events.
type agenda []event

func (a agenda) Len() int           { return len(a) }
func (a agenda) Less(i, j int) bool { return a[i].at < a[j].at }
func (a agenda) Swap(i, j int)      { a[i], a[j] = a[j], a[i] }
func (a *agenda) Push(e any)        { *a = append(*a, e.(event)) }

// Pop returns nothing, because its caller has already read the first event.
func (a *agenda) Pop() any {
	*a = (*a)[:len(*a)-1]
	return nil
}

type stage struct {
	queue []*request
	busy  bool

	random       *rand.Rand
	began        time.Duration // the start of the current period
	period, next time.Duration // see syncTime
}

type model struct {
	scene
	limited  bool
	from, to time.Duration // the arrivals that count
	random   *rand.Rand    // decides only the arrivals, so that they are the same with and without a limit

	elapsed time.Duration
	agenda  agenda
	senders []sender
	stages  []stage
	debt    time.Duration // the work of the next checkpoint
	outcome outcome
}

// run simulates the scene with or without limits.
func (s scene) run(limited bool) outcome {
	m := &model{
		scene:   s,
		limited: limited,
		random:  rand.New(rand.NewPCG(s.seed, 1)),
		senders: make([]sender, s.senders),
		stages:  make([]stage, s.stages),
	}
	for i := range m.stages {
		m.stages[i].random = rand.New(rand.NewPCG(s.seed, uint64(10+i)))
	}
	m.from = troubleAt + s.troubleFor + recovery
	if s.load > 1 {
		m.from = max(m.from, troubleAt+10*s.timeout) // the disk must first write the calls of the collapse
	}
	m.to = m.from + max(16*time.Second, 200*s.sync)

	m.arrive()
	for len(m.agenda) > 0 {
		e := m.agenda[0]
		heap.Pop(&m.agenda)
		m.elapsed = e.at
		e.do()
	}
	return m.outcome
}

// usualLatency returns the median latency of the scene without trouble, overload or deadlines.
func (s scene) usualLatency() time.Duration {
	s.trouble = calm
	s.troubleFor = 0
	s.wasFast = false
	s.timeout = time.Hour
	if s.load > 1 {
		s.load = 0.5
	}

	latencies := s.run(false).latencies
	slices.Sort(latencies)
	return latencies[len(latencies)/2]
}

func (m *model) now() time.Time { return time.Unix(1e9+int64(m.seed%64), 0).Add(m.elapsed) }

func (m *model) after(d time.Duration, do func()) { heap.Push(&m.agenda, event{m.elapsed + d, do}) }

func (m *model) suffers(t trouble) bool {
	return m.trouble == t && m.elapsed >= troubleAt && m.elapsed < troubleAt+m.troubleFor
}

func (m *model) counts(q *request) bool { return m.elapsed-m.now().Sub(q.arrived) >= m.from }

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// arrive starts a call, and schedules the next.
func (m *model) arrive() {
	load := m.load
	switch {
	case m.suffers(surge):
		load = 3
	case m.elapsed < troubleAt:
		load = min(load, 0.5)
	}
	if m.elapsed < m.to {
		m.after(seconds(m.random.ExpFloat64()/(load*m.capacity)), m.arrive)
	}

	q := &request{
		sender:   &m.senders[m.random.IntN(len(m.senders))],
		arrived:  m.now(),
		patience: m.timeout,
		timeout:  noTimeout,
	}
	if m.mixed {
		q.patience = seconds(m.timeout.Seconds() * math.Exp(0.8*m.random.NormFloat64()))
	}
	if !m.cancels {
		q.timeout = q.patience
	}
	if m.counts(q) {
		m.outcome.calls++
	}
	if m.timeout < time.Hour {
		m.after(q.patience, func() { m.giveUp(q) })
	}

	r := &q.sender.rule
	r.relax(m.now())
	if !m.limited || r.admits(q.timeout) {
		m.send(q, r.begin(m.now(), q.timeout))
		return
	}

	r.holdBack(m.now())
	q.sender.waiting = append(q.sender.waiting, q)
	if maxWait := r.maxWait(); q.timeout > maxWait {
		m.poll(q, maxWait)
	}
}

// poll does what class.reconsider does.
func (m *model) poll(q *request, maxWait time.Duration) {
	m.after(min(onset, maxWait), func() {
		if q.began || q.ended {
			return
		}

		r := &q.sender.rule
		r.relax(m.now())
		m.admitWaiters(q.sender)
		switch {
		case q.began:
		case m.now().Sub(q.arrived) >= maxWait:
			m.send(q, r.beginUnlimited(m.now(), q.timeout))
		default:
			m.poll(q, maxWait)
		}
	})
}

// admitWaiters does what class.admitWaitersLocked does.
func (m *model) admitWaiters(s *sender) {
	for ; len(s.waiting) > 0; s.waiting = s.waiting[:len(s.waiting)-1] {
		q := s.waiting[len(s.waiting)-1]
		if q.began || q.ended {
			continue
		}
		if !s.rule.admits(q.timeout) || !s.rule.hasTime(q.timeout, m.now().Sub(q.arrived)) {
			return
		}
		m.send(q, s.rule.begin(m.now(), q.timeout))
	}
}

func (m *model) send(q *request, c call) {
	q.call = c
	q.began = true
	m.stages[0].queue = append(m.stages[0].queue, q)
	if !m.stages[0].busy {
		m.after(0, func() { m.startSync(0) }) // the calls of one instant share it
	}
}

// startSync writes the next batch of a stage, unless that is busy. Only the first stage has a limited capacity.
func (m *model) startSync(i int) {
	s := &m.stages[i]
	if s.busy {
		return
	}

	var batch []*request
	largest := int(m.capacity * max(0.25, 10*m.sync.Seconds()))
	for ; len(s.queue) > 0 && (i > 0 || len(batch) < largest); s.queue = s.queue[1:] {
		if q := s.queue[0]; !q.ended || !m.drops {
			batch = append(batch, q)
		}
	}
	if len(batch) == 0 {
		return
	}

	took := m.syncTime(s)
	if i == 0 {
		took += m.writeTime(len(batch))
	}

	s.busy = true
	m.after(took, func() {
		s.busy = false
		if next := i + 1; next < len(m.stages) {
			m.stages[next].queue = append(m.stages[next].queue, batch...)
			m.startSync(next)
		} else {
			m.after(m.distance, func() { m.succeed(batch) })
		}
		m.startSync(i)
	})
}

// syncTime returns the time of a sync that begins now. The disk's speed depends only on the time, so that the runs
// with and without a limit meet the same slow syncs: a sync ends as far into the next period as it began in this one.
func (m *model) syncTime(s *stage) time.Duration {
	for s.began+s.period <= m.elapsed {
		s.began += s.period
		s.period = s.next
		s.next = seconds(m.sync.Seconds() * math.Exp(m.sigma*s.random.NormFloat64()))
	}
	part := float64(m.elapsed-s.began) / float64(s.period)
	took := time.Duration((1-part)*float64(s.period) + part*float64(s.next))

	troubleLeft := troubleAt + m.troubleFor - m.elapsed
	if m.wasFast && troubleLeft > 0 {
		took /= 20
	}
	if m.suffers(stall) {
		took += troubleLeft
	}
	return took
}

func (m *model) writeTime(calls int) time.Duration {
	took := seconds(float64(calls) / m.capacity)
	if !m.checkpoints {
		return took
	}

	m.debt += took / 4
	took -= took / 4
	if m.debt > 800*time.Millisecond {
		took += m.debt
		m.debt = 0
	}
	return took
}

func (m *model) succeed(batch []*request) {
	for _, q := range batch {
		if q.ended {
			continue
		}

		q.ended = true
		if m.counts(q) {
			m.outcome.succeeded++
			m.outcome.latencies = append(m.outcome.latencies, m.now().Sub(q.arrived))
		}

		q.sender.rule.end(q.call)
		q.sender.rule.succeeded(q.call, m.now())
		m.admitWaiters(q.sender)
	}
}

func (m *model) giveUp(q *request) {
	running := q.began && !q.ended
	if !q.began && m.counts(q) {
		m.outcome.shed++
	}

	q.ended = true
	if !running {
		return
	}

	q.sender.rule.end(q.call)
	if !m.cancels || q.patience >= onset {
		q.sender.rule.late(q.call, m.now(), q.patience)
	}
	m.admitWaiters(q.sender)
}

func oneOf[T any](random *rand.Rand, all ...T) T { return all[random.IntN(len(all))] }

// between returns a number whose logarithm is evenly distributed.
func between(random *rand.Rand, low, high float64) float64 {
	return low * math.Pow(high/low, random.Float64())
}

// drawDisk returns a scene that lacks its load and its timeout.
func drawDisk(seed uint64, random *rand.Rand) scene {
	return scene{
		seed:     seed,
		capacity: between(random, 100, 600),
		sync:     seconds(between(random, 0.002, 0.12)),
		sigma:    oneOf(random, 0, 0.3, 0.5, 0.7, 1),
		stages:   oneOf(random, 1, 2),
		distance: seconds(oneOf(random, 0.001, 0.001, 0.002, 0.002, 0.02, 0.15, 0.5)),
		drops:    oneOf(random, false, true),
		senders:  oneOf(random, 1, 1, 5, 50),
		mixed:    oneOf(random, false, false, true),
		cancels:  oneOf(random, false, false, true),
		trouble:  calm,
	}
}

// drawSpare returns a scene with capacity to spare, and a timeout of 1.3 to 100 times the usual latency.
func drawSpare(seed uint64) scene {
	random := rand.New(rand.NewPCG(seed, 2))
	s := drawDisk(seed, random)
	s.load = 0.2 + 0.7*random.Float64()

	// Tight deadlines are the hard ones.
	factor := between(random, 1.3, oneOf(random, 2.0, 5, 100))
	usual := s.usualLatency().Seconds()
	s.timeout = seconds(min(factor*usual, max(5, 1.3*usual)))

	s.trouble = oneOf(random, calm, stall, stall, surge)
	s.troubleFor = seconds(between(random, 1, 10)) + s.timeout
	s.wasFast = oneOf(random, false, false, true)
	return s
}

// drawOverload returns a scene with three times its capacity, and a timeout that leaves room for a queue.
func drawOverload(seed uint64, senders int) scene {
	random := rand.New(rand.NewPCG(seed, 3))
	s := drawDisk(seed, random)
	s.load = 3
	s.senders = senders
	s.mixed = false
	s.sync = seconds(between(random, 0.002, 0.03))
	s.timeout = max(10*s.usualLatency(), seconds(between(random, 0.5, 3)))

	// Each sender can always have one call in progress.
	s.capacity = max(s.capacity, 5*float64(s.senders)/s.timeout.Seconds())
	return s
}
