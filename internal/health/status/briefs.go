package status

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A Brief is the part of a Report on which moves and the stops of other members depend.
type Brief struct {
	standing.Facts
	Activity
	Machines []Machine
}

// An Activity tells a member that closes whether to wait for this one. Releases up to 0.13.0 leave it out.
type Activity struct {
	// Busy says that the node has running handlers, pending records or uncommitted ones, and needs majorities for them.
	Busy bool `json:",omitempty"`
	// Closing says that the node is about to stop its replicas.
	Closing bool `json:",omitempty"`
}

const (
	// briefRefresh is the age from which a brief is requested again. Its readers come once a second.
	briefRefresh = 900 * time.Millisecond
	// briefExpiry is how long a brief holds while it is not requested again.
	briefExpiry = 5 * time.Second
	// maxBriefRequests bounds the requests that wait for Run. A reader repeats one that was dropped.
	maxBriefRequests = 256
)

// Briefs caches the members' briefs. A read never waits, but starts a request if the entry is old. So
// a member that does not respond delays no decision, and nothing is sent unless a decision needs it.
//
// It is safe for concurrent use. A nil Briefs restricts no member.
type Briefs struct {
	ask      func(context.Context, storage.NodeID) (Brief, error)
	requests chan storage.NodeID
	answered notify.Signal

	mu      sync.Mutex
	entries map[storage.NodeID]briefEntry
}

type briefEntry struct {
	brief  *Brief    // the last response, or nil; a member that has stopped responding is still stopping
	ended  time.Time // monotonic; of the last request, even a failed one
	asking bool
}

// NewBriefs returns a cache that stays empty before Run. ask gets the brief of any member.
func NewBriefs(ask func(context.Context, storage.NodeID) (Brief, error)) *Briefs {
	return &Briefs{
		ask:      ask,
		requests: make(chan storage.NodeID, maxBriefRequests),
		entries:  map[storage.NodeID]briefEntry{},
	}
}

// Run sends requests, at most one to each member at a time, until ctx ends.
func (b *Briefs) Run(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()

	for {
		select {
		case node := <-b.requests:
			calls.Go(func() { b.refresh(ctx, node) })
		case <-ctx.Done():
			return
		}
	}
}

func (b *Briefs) refresh(ctx context.Context, node storage.NodeID) {
	ctx, cancel := clock.CancelAfter(ctx, reportTimeout)
	defer cancel()
	brief, err := b.ask(ctx, node)
	now := time.Now()

	b.mu.Lock()
	defer b.mu.Unlock()
	e := briefEntry{brief: b.entries[node].brief, ended: now}
	if err == nil {
		e.brief = &brief
	}
	b.entries[node] = e

	maps.DeleteFunc(b.entries, func(_ storage.NodeID, e briefEntry) bool { return e.expired(now) })
	b.answered.Broadcast()
}

func (e briefEntry) expired(now time.Time) bool { return !e.asking && now.Sub(e.ended) > briefExpiry }

// Of returns a member's brief, which must not be modified, or nil if there is none yet.
func (b *Briefs) Of(node storage.NodeID) *Brief {
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()

	e := b.entries[node]
	if e.expired(now) {
		e.brief = nil // the member may have restarted since
	}
	if !e.asking && now.Sub(e.ended) >= briefRefresh {
		select {
		case b.requests <- node:
			e.asking = true
		default:
		}
	}

	b.entries[node] = e
	return e.brief
}

// Standings judges the members. Without a disposable one, it asks none.
func (b *Briefs) Standings(members []metastore.Member) standing.Members {
	if b == nil || !AnyDisposable(members) {
		return nil
	}

	reported := map[storage.NodeID]standing.Facts{}
	for _, m := range members {
		if brief := b.Of(m.Node); brief != nil {
			reported[m.Node] = brief.Facts
		}
	}
	return standing.Of(members, reported)
}

// AnyDisposable reports whether the cluster has a disposable member.
func AnyDisposable(members []metastore.Member) bool {
	return slices.ContainsFunc(members, func(m metastore.Member) bool { return m.Liveness.Disposable })
}

// avoidWait bounds how long the creation of a topic waits for briefs, as it must under a new leader.
const avoidWait = 250 * time.Millisecond

// Avoid returns the members that new partitions should avoid: see metastore.Config.Avoid.
func (b *Briefs) Avoid(ctx context.Context, members []metastore.Member) (stopping, recent []storage.NodeID) {
	ctx, cancel := clock.CancelAfter(ctx, avoidWait)
	defer cancel()

	var all standing.Members
	awaited := func(m metastore.Member) bool { return all[m.Node].Unknown && !m.Liveness.Down() }
	for {
		answered := b.answered.Wait()
		all = b.Standings(members)
		if !slices.ContainsFunc(members, awaited) || clock.Sleep(ctx, avoidWait, answered) != nil {
			break
		}
	}

	for _, m := range members {
		switch s := all[m.Node]; {
		case s.Stopping:
			stopping = append(stopping, m.Node)
		case s.Recent:
			recent = append(recent, m.Node)
		}
	}
	return stopping, recent
}
