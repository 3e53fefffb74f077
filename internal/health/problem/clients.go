package problem

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/text/quote"
)

const (
	// A client repeats its problems every ClientInterval, and a member forgets them after clientLapse.
	ClientInterval = 10 * time.Second
	clientLapse    = 3 * ClientInterval
	// QuietInterval replaces ClientInterval for a quiet client whose problems stay the same. See RenewClient.
	QuietInterval = 10 * time.Minute
	// A member keeps the problems of clientsPerUser clients of one user, and counts those of countedPerUser more.
	clientsPerUser = 64
	countedPerUser = 10_000
)

// userClients holds the clients of one user that have problems, by node ID.
type userClients struct {
	listed, counted map[uint64]fromClient
}

type fromClient struct {
	problems []Problem      // nil if they are only counted
	counts   map[string]int // by code
	received time.Time
}

// SetClient replaces the problems of a client. The severity, title and advice are this node's, so that a client
// cannot make an operator run a command of its choice. The detail names the user, if there is one.
func (l *List) SetClient(user string, client uint64, reported []Problem) {
	c := fromClient{counts: map[string]int{}, received: time.Now()}
	for _, r := range Limit(reported, PerCode) {
		k := kindOf(r.Code)
		if k == nil || !k.OfClients {
			continue
		}

		if user != "" {
			r.Detail = "reported by user " + quote.Shell(user) + ": " + r.Detail
		}
		p := k.Of(r.Subject, r.Detail)
		p.Since = r.Since
		p.More = min(max(r.More, 0), maxMore)
		c.problems = append(c.problems, p)
		c.counts[p.Code] += 1 + p.More
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.clients[user]
	if u == nil {
		u = &userClients{map[uint64]fromClient{}, map[uint64]fromClient{}}
		l.clients[user] = u
	}

	delete(u.listed, client)
	delete(u.counted, client)
	if len(c.problems) > 0 {
		u.listed[client] = c
	}
	if len(u.listed) > clientsPerUser {
		u.unlistOne()
	}
}

// RenewClient acts as if a client had repeated its problems. A member calls it for as long as the client has a quiet
// connection.
func RenewClient(l *List, user string, client uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.clients[user]
	if u == nil {
		return
	}

	for _, clients := range []map[uint64]fromClient{u.listed, u.counted} {
		if c, ok := clients[client]; ok {
			c.received = time.Now()
			clients[client] = c
		}
	}
}

// Same reports whether two lists name the same problems, whatever their details.
func Same(a, b []Problem) bool {
	missingFrom := func(list []Problem) func(Problem) bool {
		return func(p Problem) bool {
			return !slices.ContainsFunc(list, func(q Problem) bool { return p.Code == q.Code && p.Subject == q.Subject })
		}
	}
	return !slices.ContainsFunc(a, missingFrom(b)) && !slices.ContainsFunc(b, missingFrom(a))
}

// maxMore bounds what a client says of the problems that it left out, so that sums do not overflow.
const maxMore = 100_000

// unlistOne keeps only the counts of one client. It takes the highest ID, so that all members list the same
// clients, but never the only client with some code.
func (u *userClients) unlistOne() {
	holders := map[string]int{}
	for _, c := range u.listed {
		for code := range c.counts {
			holders[code]++
		}
	}
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(u.listed))) {
		c := u.listed[id]
		if slices.ContainsFunc(c.problems, func(p Problem) bool { return holders[p.Code] == 1 }) {
			continue
		}
		delete(u.listed, id)
		if len(u.counted) < countedPerUser {
			u.counted[id] = fromClient{counts: c.counts, received: c.received}
		}
		return
	}
}

func (l *List) forgetClientsLocked() {
	now := time.Now()
	lapsed := func(_ uint64, c fromClient) bool { return now.Sub(c.received) > clientLapse }
	for user, u := range l.clients {
		maps.DeleteFunc(u.listed, lapsed)
		maps.DeleteFunc(u.counted, lapsed)
		if len(u.listed)+len(u.counted) == 0 {
			delete(l.clients, user)
		}
	}
}
