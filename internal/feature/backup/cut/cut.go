// Package cut is the protocol by which a backup holds a partition's records, pauses the
// deliveries to it, and reads its end together with the state of its features.
package cut

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/hold"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// MaxPause bounds Request.Pause.
const MaxPause = 8 * time.Second

// An Op is the kind of a Request. The values are on the wire.
type Op uint8

// The operations. Each may be repeated.
const (
	OpRead    Op = 1 // return a Snapshot
	OpCut     Op = 2 // acquire the backup's lease if absent, return a Snapshot, end the pause
	OpPause   Op = 3 // delay batches from other partitions for Request.Pause
	OpRenew   Op = 4 // renew the backup's lease and move it to Request.From
	OpRelease Op = 5
)

// A Request is sent to a partition's leader. Op determines which fields are used.
type Request struct {
	Op       Op
	Backup   uint64 // ID of the backup; identifies its lease and its pause
	Name     string // of the lease
	From     storage.Offset
	Pause    time.Duration
	Features ext.Set // the state machines whose state to return
}

// Call sends a request. The snapshot is zero unless the operation returns one.
func Call(ctx context.Context, h ext.Host, to ext.Partition, r Request) (ext.Snapshot, error) {
	q := ext.Request{To: to, Feature: ext.Holds, Body: r.encode(), Idempotent: true}
	if r.Op == OpRead && r.Features != 0 { // OpCut ends a pause of the partition, so it must not wait for readers
		q.Bulk = new(netaddr.Bulk)
	}

	response, err := h.Call(ctx, q)
	if err != nil {
		return ext.Snapshot{}, err
	}
	return decodeSnapshot(response)
}

// A Leader is a partition's leader, as seen by the server of backup requests (ext.Holds).
type Leader interface {
	ext.Leader
	// Snapshot returns the applied state, with the encodings of the given state machines.
	Snapshot(ext.Set) (ext.Snapshot, error)
}

// Serve answers a request.
func Serve(ctx context.Context, l Leader, gate *Gate, request []byte) ([]byte, error) {
	r, err := decodeRequest(request)
	if err != nil {
		return nil, err
	}

	var s ext.Snapshot
	switch r.Op {
	case OpPause:
		gate.pause(r.Backup, r.Pause)
	case OpRenew, OpRelease:
		err = updateLease(ctx, l, r)
	case OpCut:
		defer gate.pause(r.Backup, 0)

		// The lease precedes the snapshot, so that the records which the snapshot describes are held.
		if err = l.Barrier(ctx); err == nil {
			err = updateLease(ctx, l, r)
		}
		if err == nil {
			s, err = l.Snapshot(r.Features)
		}
	case OpRead:
		if err = l.Barrier(ctx); err == nil {
			s, err = l.Snapshot(r.Features)
		}
	}
	return encodeSnapshot(&s), err
}

// updateLease acquires, renews or releases the lease that keeps a backup's records from being
// removed. It writes no entry to a partition that has no records to keep.
func updateLease(ctx context.Context, l Leader, r Request) error {
	start, end, err := l.Bounds()
	if err != nil {
		return err
	}

	var held bool
	l.View(func(m ext.Machine) { held = m.(*hold.State).Has(r.Backup) })
	switch from := max(r.From, start); {
	case r.Op == OpRelease && held:
		_, err = l.Propose(ctx, hold.Release(r.Backup))
	case r.Op == OpRenew && held, r.Op != OpRelease && !held && from < end:
		_, err = l.Propose(ctx, hold.Acquire(hold.Lease{ID: r.Backup, Name: r.Name, Offset: from}))
	}
	return err
}

// A Gate delays the batches that other partitions deliver to one replica while a backup has
// paused them. It is not replicated: a backup verifies that its partitions are consistent with
// each other, and pauses only to make that likely. The zero value is open. It is safe for
// concurrent use.
type Gate struct {
	mu      sync.Mutex
	until   map[uint64]time.Time // monotonic, by backup
	changed notify.Signal
}

func (g *Gate) pause(backup uint64, d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.until, backup)
	if d > 0 {
		if g.until == nil {
			g.until = map[uint64]time.Time{}
		}
		g.until[backup] = time.Now().Add(d)
	}
	g.changed.Broadcast()
}

// remaining returns how long the gate stays closed at most.
func (g *Gate) remaining() (longest time.Duration, changed <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for backup, until := range g.until {
		left := time.Until(until)
		longest = max(longest, left)
		if left <= 0 {
			delete(g.until, backup)
		}
	}
	if longest > 0 {
		changed = g.changed.Wait()
	}
	return longest, changed
}

// Wait returns once the gate is open.
func (g *Gate) Wait(ctx context.Context) error {
	for {
		left, changed := g.remaining()
		if left == 0 {
			return nil
		}
		if err := clock.Sleep(ctx, left, changed); err != nil {
			return raftlog.Retry(err)
		}
	}
}
