package problem

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A streak is a problem from streakFailures failures on. It is remembered for streakMemory after the last, so
	// that hourly attempts add up.
	streakFailures = 3
	streakMemory   = 2 * time.Hour
	maxStreaks     = 256
)

// streaks holds the failures in a row of attempts that no loop owns, such as a program's writes to a topic.
type streaks struct {
	present atomic.Bool // open is not empty

	mu   sync.RWMutex
	open map[key]Progress
}

// Failed notes a failed attempt on this node. The problem is listed once three or more span the kind's After,
// without a call of Succeeded. It ends ten minutes after the last at the latest.
func (l *List) Failed(k *Kind, s Subject, text string) {
	if l == nil {
		return
	}

	all := &l.streaks
	all.mu.Lock()
	defer all.mu.Unlock()

	facts, known := all.open[key{k.Code, s}]
	if !known && len(all.open) >= maxStreaks {
		all.dropShortestLocked()
	}
	facts.Fail(time.Now(), text)
	all.open[key{k.Code, s}] = facts
	all.present.Store(true)
}

// Succeeded ends the failures of Failed. While the node has none, it costs one atomic load.
func (l *List) Succeeded(k *Kind, s Subject) {
	if l == nil || !l.streaks.present.Load() {
		return
	}

	all := &l.streaks
	all.mu.RLock()
	_, failing := all.open[key{k.Code, s}]
	all.mu.RUnlock()
	if !failing {
		return
	}

	all.mu.Lock()
	defer all.mu.Unlock()
	delete(all.open, key{k.Code, s})
	all.present.Store(len(all.open) > 0)
}

// Passed ends the failures of Failed for the records of a partition that precede the one in s.
func (l *List) Passed(k *Kind, s Subject) {
	if l == nil || !l.streaks.present.Load() {
		return
	}

	l.streaks.mu.Lock()
	defer l.streaks.mu.Unlock()
	maps.DeleteFunc(l.streaks.open, func(open key, _ Progress) bool {
		earlier := open.subject.Offset < s.Offset
		open.subject.Offset = s.Offset
		return earlier && open == key{k.Code, s}
	})
}

// dropShortestLocked makes room, so that many subjects that fail once cannot displace one that keeps failing.
func (s *streaks) dropShortestLocked() {
	var shortest key
	least := 0
	for k, facts := range s.open {
		if least == 0 || facts.Failures < least {
			shortest = k
			least = facts.Failures
		}
	}
	delete(s.open, shortest)
}

// problems judges the streaks of a node, and forgets the old ones.
func (s *streaks) problems(node string, now time.Time) (all []Problem) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for k, facts := range s.open {
		if now.Sub(facts.LastFailure) > streakMemory {
			delete(s.open, k)
			continue
		}

		k.subject.Node = node
		rule := Rule{Failing: kindOf(k.code), Failures: streakFailures, Lapse: noteLapse}
		if p, stopped := rule.Judge(k.subject, facts, now); stopped {
			all = append(all, p)
		}
	}

	s.present.Store(len(s.open) > 0)
	return all
}
