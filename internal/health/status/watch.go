package status

import (
	"sync"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

const (
	// forgetAfter is how long a Watch remembers a taker of which no leader reports.
	forgetAfter = 10 * time.Minute
	// maxHistories bounds Report.Histories.
	maxHistories = 128
	// firstElection is how long a new partition has to open its replicas and elect a leader.
	firstElection = 10 * time.Second
)

// reportTime stands for the moment of the report in the times of Report.Histories, so that clocks need not agree.
var reportTime = time.Unix(0, 0).UTC()

// A Watch derives the progress of queues and groups from the counts in successive surveys. It needs nothing from
// their workers, which may be absent or dying.
//
// Every member has one. The leaders could keep these facts themselves, but a record that crashes one member after
// the other would erase them each time. For the same reason, a member adopts the failures that others have seen.
//
// The zero value is ready, and safe for concurrent use.
type Watch struct {
	mu        sync.Mutex
	histories map[Taker]History
	appeared  map[storage.GroupID]time.Time // when each partition was first seen; zero if before the node's start
	exposed   map[ExposedGroup]time.Time    // when each was last seen
}

// A Taker names a queue, or one partition of a consumer group.
type Taker struct {
	Topic        storage.Incarnation
	Queue, Group string `json:",omitempty"`
	Partition    uint32 `json:",omitempty"`
}

// A History is a taker's progress, with the counts from which the next survey continues.
type History struct {
	Taker    Taker
	Progress problem.Progress
	// Done changes with each success. It counts a queue's finished jobs, and is a group's offset.
	Done  int64
	Queue Queue     `json:",omitzero"` // the sum over all partitions
	Slot  SlotState `json:",omitzero"`

	seen time.Time
}

// A pass is one call of Observe.
type pass struct {
	now        time.Time
	partitions map[storage.GroupID]*Partition
	histories  map[Taker]History
	shared     map[Taker][]History // by the members
	observed   map[Taker]bool
	hung       map[problem.Subject]bool // topics and queues with a handler that hangs
	named      map[problem.Subject]bool // those whose failures are listed under the name of a recurring job
	found      []problem.Problem
}

// Observe accounts for a survey, and returns the problems of the queues and groups that make no progress.
func (w *Watch) Observe(s *Survey, now time.Time) []problem.Problem {
	p := newPass(s, now)

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.histories == nil {
		w.histories = map[Taker]History{}
	}
	p.histories = w.histories

	active := s.activeTopics()
	for _, t := range active {
		p.observeQueues(t)
	}
	p.observeGroups(active)

	for taker, h := range w.histories {
		switch {
		case p.observed[taker]:
		case now.Sub(h.seen) > forgetAfter:
			delete(w.histories, taker)
		default:
			h.Progress.Due = time.Time{} // no worker can take work that has no leader
			w.histories[taker] = h
		}
	}
	return p.found
}

func newPass(s *Survey, now time.Time) *pass {
	p := &pass{
		now:        now,
		partitions: s.Partitions(),
		shared:     map[Taker][]History{},
		observed:   map[Taker]bool{},
		hung:       map[problem.Subject]bool{},
		named:      map[problem.Subject]bool{},
	}

	for i := range s.Members {
		for _, h := range s.Members[i].Histories {
			h.Progress = h.Progress.Shift(reportTime, now)
			p.shared[h.Taker] = append(p.shared[h.Taker], h)
		}
		for _, found := range s.Members[i].Problems {
			queue := problem.Subject{Topic: found.Subject.Topic, Queue: found.Subject.Queue}
			switch found.Code {
			case problem.HandlerHung.Code:
				p.hung[queue] = true
			case problem.RecurringJobFailing.Code, problem.RecurringJobHung.Code:
				p.named[queue] = true
			}
		}
	}
	return p
}

// recall returns the longest history of a taker that has had no success since. Otherwise it returns a new one.
func (p *pass) recall(taker Taker, done int64) (h History, continued bool) {
	return p.recallIf(taker, done, func(h History) bool { return h.Done == done })
}

// recallIf is recall with a function that reports whether the taker has had no success since a history.
func (p *pass) recallIf(taker Taker, done int64, unsuccessful func(History) bool) (h History, continued bool) {
	h, continued = p.histories[taker]
	if !continued || !unsuccessful(h) {
		h = History{Taker: taker}
		continued = false
	}

	for _, other := range p.shared[taker] {
		if unsuccessful(other) && other.Progress.Failures > h.Progress.Failures {
			h = other
			continued = true
		}
	}

	h.Done = done
	return h, continued
}

func (p *pass) remember(h History) {
	h.seen = p.now
	p.histories[h.Taker] = h
	p.observed[h.Taker] = true
}

func (p *pass) judge(rule problem.Rule, s problem.Subject, facts problem.Progress) (stopped bool) {
	found, stopped := rule.Judge(s, facts, p.now)
	if stopped {
		p.found = append(p.found, found)
	}
	return stopped
}

// setDue notes whether work waits that nothing takes.
func (h *History) setDue(due bool, now time.Time) {
	if !due {
		h.Progress.Due = time.Time{}
	} else if h.Progress.Due.IsZero() {
		h.Progress.Due = now
	}
}

// Histories returns the takers that are failing, for the member's report.
func (w *Watch) Histories(now time.Time) (all []History) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, h := range w.histories {
		if h.Progress.Failures > 0 && len(all) < maxHistories {
			h.Progress = h.Progress.Shift(now, reportTime)
			all = append(all, h)
		}
	}
	return all
}

// SetBaseline notes the topics that exist when the node starts, whose partitions are not new.
func (w *Watch) SetBaseline(topics []metastore.Topic) { w.NewPartitions(topics, time.Time{}) }

// NewPartitions returns the partitions that have only just appeared, for Survey.New.
func (w *Watch) NewPartitions(topics []metastore.Topic, now time.Time) map[storage.GroupID]bool {
	w.mu.Lock()
	defer w.mu.Unlock()

	appeared := make(map[storage.GroupID]time.Time, len(w.appeared))
	recent := map[storage.GroupID]bool{}
	for i := range topics {
		for _, place := range topics[i].Partitions {
			since, known := w.appeared[place.Group]
			if !known {
				since = now
			}
			appeared[place.Group] = since
			if now.Sub(since) < firstElection {
				recent[place.Group] = true
			}
		}
	}

	w.appeared = appeared
	return recent
}
