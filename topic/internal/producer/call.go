package producer

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// call is records that wait to be appended to one partition, together. Its
// records belong to the caller and are read until the call is claimed for a
// batch, or ended, both under the lock of its lane.
type call struct {
	pool    *callPool
	lane    *queue
	records []record.Record
	size    int // taken of the producer's room
	since   time.Time
	values  context.Context // of an operation that is traced; else nil
	share   *share          // set if the call is one of several pieces for its partition

	condition *storage.Offset // see ProduceIf; such a call has a batch to itself
	acked     int             // if not 0, the call stands for this many records that were acknowledged early

	// Of the lane's lock:
	state callState
	batch *pendingBatch // that it was claimed for
	place int           // in batch.calls, or counted from the lane's first call on

	// Who waits hears of the end on a channel, who does not by a callback, in its
	// turn.
	ready chan ended // buffered
	async bool
	done  func(record.Position, error) // of an async call; nil: nobody cares
	one   [1]record.Record             // records of an async call
	watch *watch                       // of an async call's context; nil: it never ends
	mark  func()                       // see lane.mark
}

type callState uint8

const (
	callNew     callState = iota
	callWaiting           // in lane.mu.queue
	callClaimed           // its records are in a batch
	callEnded
)

// ended is what became of a call.
type ended struct {
	base storage.Offset
	err  error
}

// callPool keeps calls, and above all their channels, for reuse.
type callPool struct{ pool sync.Pool }

func (p *callPool) get(records []record.Record, size int) *call {
	c, ok := p.pool.Get().(*call)
	if !ok {
		c = &call{pool: p, ready: make(chan ended, 1)}
	}
	c.records, c.size, c.state = records, size, callNew
	return c
}

// getAsync returns a call of one record that nobody waits for.
func (p *callPool) getAsync(record record.Record, done func(record.Position, error)) *call {
	c := p.get(nil, 0)
	c.async, c.done, c.one[0] = true, done, record
	c.records = c.one[:]
	return c
}

// free gives a call back. Nobody else may know of it any more: neither its lane
// nor its batch do once it has ended, and contexts only know lanes.
func (c *call) free() {
	c.lane, c.records, c.batch, c.values, c.watch = nil, nil, nil, nil, nil
	c.async, c.done, c.one[0], c.share = false, nil, record.Record{}, nil
	c.condition, c.acked = nil, 0
	c.pool.pool.Put(c)
}

// ending is a call and what it is to be told: see lane.unlock.
type ending struct {
	call *call
	ended
}

// pendingBatch is an encoded batch of a lane that is not answered yet.
type pendingBatch struct {
	data     []byte
	values   context.Context // of the first call, traced or not; not its end
	calls    []*call         // nil for those that gave up
	after    []ending        // of calls behind it, that hear of their end after it
	counts   []int           // records of each
	size     int             // taken of the producer's room
	count    int
	first    record.Sequence
	since    time.Time // of the oldest call
	numbered bool      // identity and first are in data
	flying   bool      // sent and not answered
	sent     bool      // it was, once
	given    bool      // data belongs to a partition here: copy before it is changed
	unknown  bool      // an attempt may have appended it
	renewed  int       // how often it was given another identity
	away     int       // how often it was sent to another node
	ordinal  int       // among the lane's batches
	ticket   ticket    // while flying
	behind   bool      // when last sent, an earlier batch was unanswered
	synced   bool      // a leader has had it in its journal; only with AcksLeader

	share     *share // of its last call
	abandoned error  // why an earlier piece of share failed
	withdrawn []bool // by call; nil if data holds no withdrawn records
}
