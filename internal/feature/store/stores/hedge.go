package stores

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/storage"
)

// A read that asks a further replica while it still waits for a remote one is hedged. If a full link is the reason
// for the delay, the second response makes it worse, and soon every read is hedged. Hedges therefore have a
// budget that responses refill, as in gRPC.
//
// The budget must not slow a failover. If a replica has responded to no read for a head start, one read may
// hedge without the budget. Once a hedge has won against such a replica, the link is known to work, and all
// reads that wait for that replica hedge for free.
//
// If a replica's round trip exceeds the head start, every read wants to hedge, and the budget is always empty. Reads
// that are overdue at such a replica therefore hedge for free if its responses have stopped, unless the last ones
// suggest a queue. A large response in transit looks the same, so this applies only to handles that have had none.

const (
	// responsesPerHedge is how many responses pay for one hedge.
	responsesPerHedge = 10
	// hedgeBurst is how many hedges a full budget allows.
	hedgeBurst = 10
	// minPrompt is how many responses in a row show that a link has no queue. A few small ones can bypass it.
	minPrompt = 10
	// largeResponse is the size in bytes above which a response can hold up the others for a good part of a round trip.
	largeResponse = 16 << 10
	// maxReplicaRecords bounds what a budget remembers. A store has few replicas, but they move from node to node.
	maxReplicaRecords = 64
)

// A hedgeBudget decides when the reads of a handle may hedge. It is safe for concurrent use.
type hedgeBudget struct {
	outran notify.Signal // a replica has been outrun
	large  atomic.Bool   // a read has had a large response

	mu       sync.Mutex
	debt     int // the responses that must arrive until the budget is full
	replicas map[storage.NodeID]*replicaRecord
}

// A replicaRecord is what a budget remembers of a replica.
type replicaRecord struct {
	responded time.Time     // when it last won a read
	fastest   time.Duration // of the reads that it has won
	prompt    int           // how many of those in a row took at most half as long again, up to minPrompt
	probed    time.Time     // when a read that waited for it last hedged without the budget
	outrun    bool          // a hedge has won since it last responded, while it was silent
}

func (b *hedgeBudget) recordLocked(node storage.NodeID) *replicaRecord {
	if b.replicas[node] == nil {
		if b.replicas == nil || len(b.replicas) == maxReplicaRecords {
			b.replicas = map[storage.NodeID]*replicaRecord{}
		}
		b.replicas[node] = new(replicaRecord)
	}
	return b.replicas[node]
}

// take grants a hedge to a read that has given a replica the head start lead, and returns 0. Otherwise it returns
// how soon the read should ask again. age is how long the read has taken so far.
func (b *hedgeBudget) take(waitsFor storage.NodeID, lead, age time.Duration, now time.Time) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()

	r := b.recordLocked(waitsFor)
	if r.outrun {
		return 0
	}
	if b.debt+responsesPerHedge <= hedgeBurst*responsesPerHedge {
		b.debt += responsesPerHedge
		return 0
	}

	// A dead replica sends no responses that would refill the budget.
	wait := lead - min(now.Sub(r.responded), now.Sub(r.probed))
	if wait <= 0 {
		r.probed = now
	}
	// A late read alone is not enough: the replica's responses must have stopped too. To hedge every slightly
	// late read would keep the queue of a thin link from draining.
	if grace := r.fastest / 4; r.prompt == minPrompt && r.fastest+grace > lead && !b.large.Load() {
		wait = min(wait, grace-min(age-r.fastest, now.Sub(r.responded)))
	}
	return max(wait, 0)
}

// noteAbandoned notes that a read has ended without the response of a replica, which may be in a queue.
func (b *hedgeBudget) noteAbandoned(node storage.NodeID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.recordLocked(node).prompt = 0
}

// noteResponse notes that winner has responded to a read with the head start lead, at the given age. The read was
// still waiting for the replicas in beaten, which it had asked earlier.
func (b *hedgeBudget) noteResponse(winner storage.NodeID, beaten []storage.NodeID, lead, age time.Duration, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.debt = max(b.debt-1, 0)

	w := b.recordLocked(winner)
	*w = replicaRecord{
		responded: now,
		fastest:   min(cmp.Or(w.fastest, age), age),
		prompt:    min(w.prompt+1, minPrompt),
	}
	if age > w.fastest*3/2 { // round trips vary by less than this without a queue
		w.prompt = 0
	}

	for _, node := range beaten {
		// A replica that responds to other reads is only busy.
		if r := b.recordLocked(node); !r.outrun && now.Sub(r.responded) >= lead {
			r.outrun = true
			b.outran.Broadcast()
		}
	}
}

// awaitHedge waits until a read may hedge, and reports true. It reports false if an attempt of the read ends first,
// whose outcome it returns, or if ctx ends.
func (h *Handle) awaitHedge(
	ctx context.Context,
	waitsFor storage.NodeID,
	lead time.Duration,
	began time.Time,
	ended <-chan outcome,
) (o outcome, ok bool) {
	for o.node == 0 && ctx.Err() == nil {
		outran := h.hedges.outran.Wait()
		wait := h.hedges.take(waitsFor, lead, time.Since(began), time.Now())
		if wait == 0 {
			return outcome{}, true
		}

		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-outran:
		case <-ctx.Done():
		case o = <-ended:
		}
		timer.Stop()
	}
	return o, false
}
