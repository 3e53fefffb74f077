package problem

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// PerCode bounds the problems of one code that a node reports.
	PerCode = 32
	// noteLapse is how long a problem lasts after the last call of Note, and maxNotes bounds such problems.
	noteLapse = 10 * time.Minute
	maxNotes  = 1024
)

// A List holds the problems that a node's components and its clients have reported. It is safe for concurrent
// use. A nil List ignores them.
type List struct {
	node     string
	streaks  streaks
	accepted atomic.Pointer[[]Acceptance]

	mu      sync.Mutex
	failing map[*Tracker]tracked
	calls   map[*Calls]callSample
	stalled []Problem       // by the last call of SetStalled
	found   map[key]Problem // by the last call of SetFound
	notes   map[key]note
	clients map[string]*userClients
	derived map[key]time.Time // when Date first saw each problem
}

type tracked struct {
	subject Subject
	facts   Progress
}

type note struct {
	Problem
	last time.Time
}

// NewList returns the empty list of the node with a name.
func NewList(node string) *List {
	return &List{
		node:    node,
		streaks: streaks{open: map[key]Progress{}},
		failing: map[*Tracker]tracked{},
		calls:   map[*Calls]callSample{},
		notes:   map[key]note{},
		clients: map[string]*userClients{},
	}
}

// Node returns the name of the list's node.
func (l *List) Node() string {
	if l == nil {
		return ""
	}
	return l.node
}

// A Tracker reports at most one problem, for the loop that owns it. That must call End before it returns. The
// size of a List is therefore bounded by the loops that run. A Tracker is safe for concurrent use.
type Tracker struct {
	list *List
	rule Rule
}

// Track returns a Tracker for a kind of problem.
func (l *List) Track(k *Kind) *Tracker { return l.TrackBy(Rule{Failing: k}) }

// TrackBy returns a Tracker whose facts are judged by a rule.
func (l *List) TrackBy(r Rule) *Tracker { return &Tracker{l, r} }

// Set replaces the facts, for a taker that stores them itself. It does not add the node to the subject.
func (t *Tracker) Set(s Subject, facts Progress) {
	if l := t.list; l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.failing[t] = tracked{s, facts}
	}
}

// Fail reports that the subject has failed with an error, on this node. The problem is listed once failures of
// the same subject have lasted for the kind's After, without a call of End.
func (t *Tracker) Fail(s Subject, err error) {
	l := t.list
	if l == nil {
		return
	}
	s.Node = l.node
	text := err.Error()

	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.failing[t]
	if e.subject != s {
		e = tracked{subject: s}
	}
	e.facts.Fail(time.Now(), text)
	e.facts.Blocked = true
	l.failing[t] = e
}

// Retry reports that another attempt begins, which may be slow. Its time counts only if it fails too.
func (t *Tracker) Retry() {
	l := t.list
	if l == nil {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if e, ok := l.failing[t]; ok {
		e.facts.Blocked = false
		e.facts.LastFailure = time.Now() // it has held until now
		l.failing[t] = e
	}
}

// End ends the problem, if there is one. The Tracker can be used again.
func (t *Tracker) End() {
	if l := t.list; l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.failing, t)
	}
}

// SetFound replaces the problems that the node finds by looking at its own state. Each is listed once all calls
// have had it for its kind's After.
func (l *List) SetFound(all []Problem) {
	now := time.Now()
	found := make(map[key]Problem, len(all))
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range all {
		p.Since = now
		if last, ok := l.found[p.key()]; ok {
			p.Since = last.Since
		}
		found[p.key()] = p
	}
	l.found = found
}

// SetStalled replaces the problems of the queues and groups that the node's last survey found without progress.
func (l *List) SetStalled(all []Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stalled = all
}

// Note reports an event whose end the node may never see, such as a peer's attempt. The problem lasts until
// Forget, or for ten minutes after the last event.
func (l *List) Note(k *Kind, s Subject, detail string) {
	if l == nil {
		return
	}
	now := time.Now()
	p := k.Of(s, detail)
	p.Since = now
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetNotesLocked(now)
	last, known := l.notes[p.key()]
	if known {
		p.Since = last.Since
	}
	if known || len(l.notes) < maxNotes {
		l.notes[p.key()] = note{p, now}
	}
}

// Forget ends a problem of Note, if there is one.
func (l *List) Forget(k *Kind, s Subject) {
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.notes, key{k.Code, s})
	}
}

func (l *List) forgetNotesLocked(now time.Time) {
	maps.DeleteFunc(l.notes, func(_ key, n note) bool { return now.Sub(n.last) > noteLapse })
}

// Own returns the problems of this node's components.
func (l *List) Own() []Problem {
	now := time.Now()
	all := l.streaks.problems(l.node, now)

	l.mu.Lock()
	all = slices.Concat(all, l.stalled, l.hungLocked(now))
	for t, e := range l.failing {
		if p, stopped := t.rule.Judge(e.subject, e.facts, now); stopped {
			all = append(all, p)
		}
	}
	for _, p := range l.found {
		if kindOf(p.Code).lasted(p.Since, now) {
			all = append(all, p)
		}
	}
	l.forgetNotesLocked(now)
	for _, n := range l.notes {
		all = append(all, n.Problem)
	}
	l.mu.Unlock()

	return Limit(Merge(l.Accept(all)), PerCode)
}

// All returns the problems of this node's components and of its clients.
func (l *List) All() []Problem {
	all := l.Own()
	unlisted := map[string]int{}
	l.mu.Lock()
	l.forgetClientsLocked()
	for _, u := range l.clients {
		for _, c := range u.listed {
			all = append(all, c.problems...)
		}
		for _, c := range u.counted {
			for code, n := range c.counts {
				unlisted[code] += n
			}
		}
	}
	l.mu.Unlock()

	all = Limit(Merge(l.Accept(all)), PerCode)
	for i, p := range slices.Backward(all) {
		all[i].More += unlisted[p.Code]
		all[i].Accepted = p.Accepted && unlisted[p.Code] == 0 // it now stands for unknown subjects too
		delete(unlisted, p.Code)
	}
	return l.Accept(all)
}

// Date gives each derived problem that has no start time the one from which all calls of Date have seen it.
func (l *List) Date(derived []Problem) {
	now := time.Now()
	seen := make(map[key]time.Time, len(derived))
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range derived {
		p := &derived[i]
		if p.Since.IsZero() {
			p.Since = l.derived[p.key()]
		}
		if p.Since.IsZero() {
			p.Since = now
		}
		seen[p.key()] = p.Since
	}
	l.derived = seen
}
