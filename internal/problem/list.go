package problem

import (
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// PerCode bounds the problems of one code that a node reports.
	PerCode = 32
	// A client repeats its problems every ClientInterval, and a member forgets them after clientLapse.
	ClientInterval = 10 * time.Second
	clientLapse    = 3 * ClientInterval
	// clientsPerUser bounds the clients of one user whose problems a member keeps.
	clientsPerUser = 64
)

// A List holds the problems that a node's components and its clients have reported. It is safe for concurrent
// use. A nil List ignores them.
type List struct {
	node string

	mu      sync.Mutex
	failing map[*Tracker]entry
	clients map[string]map[uint64]fromClient // by user and node ID
	derived map[key]time.Time                // when Date first saw each problem
}

type entry struct {
	Problem
	after time.Duration
}

type fromClient struct {
	problems []Problem
	received time.Time
}

// NewList returns the empty list of the node with a name.
func NewList(node string) *List {
	return &List{node: node, failing: map[*Tracker]entry{}, clients: map[string]map[uint64]fromClient{}}
}

// A Tracker reports at most one problem, for the loop that owns it. That must call End before it returns. The
// size of a List is therefore bounded by the loops that run. A Tracker is safe for concurrent use.
type Tracker struct {
	list *List
	kind *Kind
}

// Track returns a Tracker for a kind of problem.
func (l *List) Track(k *Kind) *Tracker { return &Tracker{l, k} }

// Fail reports that the subject has failed with an error, on this node. The problem is listed once failures of
// the same subject have lasted for the kind's After, without a call of End.
func (t *Tracker) Fail(s Subject, err error) {
	l := t.list
	if l == nil {
		return
	}
	s.Node = l.node
	p := t.kind.Of(s, err.Error())
	p.Since = clock.System().Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if last, ok := l.failing[t]; ok && last.Subject == p.Subject {
		p.Since = last.Since
	}
	l.failing[t] = entry{p, t.kind.After}
}

// End ends the problem, if there is one. The Tracker can be used again.
func (t *Tracker) End() {
	if l := t.list; l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.failing, t)
	}
}

// Own returns the problems of this node's components.
func (l *List) Own() []Problem {
	now := clock.System().Now()
	var all []Problem
	l.mu.Lock()
	for _, e := range l.failing {
		if now.Sub(e.Since) >= e.after {
			all = append(all, e.Problem)
		}
	}
	l.mu.Unlock()
	return Limit(Merge(all), PerCode)
}

// All returns the problems of this node's components and of its clients.
func (l *List) All() []Problem {
	all := l.Own()
	l.mu.Lock()
	l.forgetClientsLocked()
	for _, clients := range l.clients {
		for _, c := range clients {
			all = append(all, c.problems...)
		}
	}
	l.mu.Unlock()
	return Limit(Merge(all), PerCode)
}

// SetClient replaces the problems of a client. The severity, title and advice are this node's, so that a client
// cannot make an operator run a command of its choice. The detail names the user, if there is one.
func (l *List) SetClient(user string, client uint64, reported []Problem) {
	var problems []Problem
	for _, r := range Limit(reported, PerCode) {
		i := slices.IndexFunc(Kinds, func(k *Kind) bool { return k.Code == r.Code && k.OfClients })
		if i < 0 {
			continue
		}
		if user != "" {
			r.Detail = "reported by user " + quote(user) + ": " + r.Detail
		}
		p := Kinds[i].Of(r.Subject, r.Detail)
		p.Since, p.More = r.Since, max(r.More, 0)
		problems = append(problems, p)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.clients[user], client)
	l.forgetClientsLocked()
	if len(problems) == 0 || len(l.clients[user]) >= clientsPerUser {
		return
	}
	if l.clients[user] == nil {
		l.clients[user] = map[uint64]fromClient{}
	}
	l.clients[user][client] = fromClient{problems, clock.System().Now()}
}

func (l *List) forgetClientsLocked() {
	now := clock.System().Now()
	for user, clients := range l.clients {
		for id, c := range clients {
			if now.Sub(c.received) > clientLapse {
				delete(clients, id)
			}
		}
		if len(clients) == 0 {
			delete(l.clients, user)
		}
	}
}

// Date gives each derived problem that has no start time the one from which all calls of Date have seen it.
func (l *List) Date(derived []Problem) {
	now, seen := clock.System().Now(), make(map[key]time.Time, len(derived))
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
