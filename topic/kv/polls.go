package kv

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/feature/kv/kvstate"
)

// pollsPerGroup is how many watchers of a group poll at once. A poll that is stuck looks like one whose keys do not
// change. The others therefore do not depend on one poll, but take the first response of two.
const pollsPerGroup = 2

// sharedPolls lets the watchers that wait for the same keys after the same revision share their polls. It belongs to
// one Store, whose calls all have the same user. It is safe for concurrent use.
type sharedPolls struct {
	mu     sync.Mutex
	groups map[pollKey]*pollGroup // that have watchers, and are not done
}

// A pollKey is what a poll asks for. Any response to it is right for all of its watchers, whenever they arrived.
type pollKey struct {
	first, end string
	after      uint64
}

// A pollGroup is the watchers that wait for one response.
type pollGroup struct {
	watchers int           // guarded by sharedPolls.mu
	polling  chan struct{} // has a value for each poll in progress

	done     chan struct{}
	response *kvstate.Response // is set before done is closed; nil if the poll has failed
}

// share returns the result of poll, or else another watcher's response to the same request. poll must end with ctx.
// The response must not be modified.
func (all *sharedPolls) share(ctx context.Context, key pollKey, poll func() (kvstate.Response, error)) (kvstate.Response, error) {
	g := all.join(key)
	defer all.leave(key, g)

	select {
	case g.polling <- struct{}{}:
		r, err := poll()
		switch {
		case err == nil:
			all.finish(key, g, &r)
		case ctx.Err() != nil:
			<-g.polling // only this watcher has ended, so another takes its place
		default:
			all.finish(key, g, nil)
		}
		return r, err

	case <-g.done:
		if g.response != nil {
			return *g.response, nil
		}
	case <-ctx.Done():
	}

	// Errors are not shared, because they can depend on the caller's deadline. Each watcher gets its own.
	return poll()
}

func (all *sharedPolls) join(key pollKey) *pollGroup {
	all.mu.Lock()
	defer all.mu.Unlock()

	g := all.groups[key]
	if g == nil {
		g = &pollGroup{
			polling: make(chan struct{}, pollsPerGroup),
			done:    make(chan struct{}),
		}
		if all.groups == nil {
			all.groups = map[pollKey]*pollGroup{}
		}
		all.groups[key] = g
	}

	g.watchers++
	return g
}

func (all *sharedPolls) leave(key pollKey, g *pollGroup) {
	all.mu.Lock()
	defer all.mu.Unlock()

	g.watchers--
	if g.watchers == 0 && all.groups[key] == g {
		delete(all.groups, key)
	}
}

// finish wakes the watchers of a group, unless its other poll has.
func (all *sharedPolls) finish(key pollKey, g *pollGroup, response *kvstate.Response) {
	all.mu.Lock()
	defer all.mu.Unlock()

	if all.groups[key] == g {
		delete(all.groups, key)
		g.response = response
		close(g.done)
	}
}
