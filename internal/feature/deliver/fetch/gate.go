package fetch

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/stelelog/stele/storage"
)

const (
	// maxReads bounds the concurrent reads from one remote node. The default budget has room for that
	// many from three nodes.
	maxReads = 9
	// slowRead is the duration from which a read suggests that the link or the node is saturated.
	// More reads would then only delay other calls, such as heartbeats, and time out.
	slowRead = 250 * time.Millisecond
)

// A gate limits the concurrent reads from one node, and admits them in order of arrival. With many
// partitions reads are small, so several must share a round trip. It is guarded by Fetcher.mu.
type gate struct {
	remote       bool
	width        int // reads that the link is known to carry promptly; at least 1
	lastResponse int // bytes

	reads   int // admitted tickets
	charged int // the sum of their charges
	waiting []*ticket
}

// A ticket is one read's place at a gate.
type ticket struct {
	gate    *gate
	decided chan struct{} // closed when the read is admitted or dismissed

	admitted bool
	size     int // bytes to request
	charge   int // bytes that the response is expected to have
}

// admitLocked starts the waiting reads of g that fit the memory budget.
func (f *Fetcher) admitLocked(g *gate) {
	budget := f.budget()
	busy := len(f.mu.line) + int(f.reading.Load())
	window := min(budget/(len(f.mu.gates)+1), maxRead) // for all reads from one node
	size := min(max(budget/(2*busy+1), fairRead), window)
	charge := max(size, g.lastResponse) // a read returns at least one batch, so it may exceed size

	for len(g.waiting) > 0 {
		// One read always passes, so neither a large batch nor another Fetcher can stop this one.
		if g.reads > 0 {
			fits := g.reads < g.width && g.charged+charge <= window && f.mu.bytes <= budget
			if !fits || !f.source.BeginExtraRead() {
				return
			}
		}

		t := g.waiting[0]
		g.waiting[0] = nil
		g.waiting = g.waiting[1:]
		g.reads++
		g.charged += charge

		t.admitted = true
		t.size = size
		t.charge = charge
		close(t.decided)
	}
}

// enter waits until a read from node may start, and returns a ticket to pass to leave. It returns
// nil if ctx has ended or another read from the node has timed out.
func (f *Fetcher) enter(ctx context.Context, node storage.NodeID) *ticket {
	t := f.newTicket(node)
	select {
	case <-t.decided:
		if t.admitted {
			return t
		}
	case <-ctx.Done():
		f.leave(t)
	}
	return nil
}

func (f *Fetcher) newTicket(node storage.NodeID) *ticket {
	f.mu.Lock()
	defer f.mu.Unlock()

	g := f.mu.gates[node]
	if g == nil {
		// The width begins at 1, so that a thin link is not flooded. It grows only for a remote node,
		// whose reads can share a round trip.
		g = &gate{remote: node != f.source.Env().Node, width: 1}
		f.mu.gates[node] = g
	}

	t := &ticket{gate: g, decided: make(chan struct{})}
	g.waiting = append(g.waiting, t)
	f.admitLocked(g)
	return t
}

// noteRead adapts a gate to the result of a read.
func (f *Fetcher) noteRead(g *gate, bytes int, took time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	if err == nil {
		g.lastResponse = bytes
	}

	switch {
	case errors.Is(err, context.DeadlineExceeded):
		// The node may hang, so the waiting streams choose a replica again.
		for _, t := range g.waiting {
			close(t.decided)
		}
		g.waiting = nil
		g.width = 1
	case took >= slowRead:
		g.width = max(g.width/2, 1)
	case err == nil && g.remote && g.reads >= g.width: // a width that is not used proves nothing
		g.width = min(g.width+1, maxReads)
	}
}

// leave gives up a ticket, whether or not it was admitted.
func (f *Fetcher) leave(t *ticket) {
	f.mu.Lock()
	defer f.mu.Unlock()

	g := t.gate
	if t.admitted {
		g.reads--
		g.charged -= t.charge
		if g.reads > 0 {
			f.source.EndExtraRead()
		}
	} else if i := slices.Index(g.waiting, t); i >= 0 {
		g.waiting = slices.Delete(g.waiting, i, i+1)
	}
	f.admitLocked(g)
}
