package producer

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A call is a group of records to append to one partition. Those of a blocking call belong to the
// caller. They are read under the queue's lock, until the call is put in a batch or ends.
type call struct {
	pool    *callPool
	queue   *queue
	records []record.Record
	batched int // number of records, once they are in a batch
	size    int // bytes held in Producer.buffer
	since   time.Time
	values  context.Context // the traced operation's context, or nil
	share   *share          // set if a large call was split into several pieces for this partition

	condition *storage.Offset // see ProduceIf; such a call has a batch to itself
	message   *message        // see ProduceOnce
	acked     int             // if not 0, the call stands for this many records that were acknowledged early

	blocks bool // its caller waits for nothing else

	// Guarded by the queue's lock:
	state  callState
	batch  *pendingBatch // the batch that holds its records
	place  int           // index in batch.calls, or among all calls ever queued
	cohort *cohort       // that counts its caller, or nil
	led    bool          // its batch went to a local leader; valid if cohort is set
	chunk  *chunk        // holds the copy of an asynchronous call's record, or nil
	output []byte        // see Receipt.Output

	// A synchronous call gets its result on ready, an asynchronous one through done.
	ready chan result // buffered; nil until the call is first used synchronously
	async bool
	done  func(record.Position, error) // may be nil
	one   [1]record.Record             // the records, if there is only one and the caller has no slice
	watch *watch                       // watches an async call's limit; nil if it has none
	mark  func()                       // if set, the call is a marker for Flush; called when earlier calls have ended

	older, newer *call // its neighbors among the calls of its watch
}

type callState uint8

const (
	callNew     callState = iota
	callWaiting           // in queue.mu.calls
	callClaimed           // its records are in a batch
	callEnded
)

// A result is the outcome of a call.
type result struct {
	base storage.Offset
	err  error
}

// A callPool reuses calls, mainly for their channels.
type callPool struct{ pool sync.Pool }

func (p *callPool) get(records []record.Record, size int) *call {
	c := p.take()
	if c.ready == nil {
		c.ready = make(chan result, 1)
	}
	c.records = records
	c.size = size
	return c
}

// getOne returns a synchronous call of one record, without its size.
func (p *callPool) getOne(r record.Record) *call {
	c := p.get(nil, 0)
	c.records = append(c.one[:0], r)
	return c
}

// take returns an empty call, which may lack its channel.
func (p *callPool) take() *call {
	c, ok := p.pool.Get().(*call)
	if !ok {
		c = &call{pool: p}
	}
	c.size = 0
	c.state = callNew
	return c
}

// getAsync returns an asynchronous call of one record.
func (p *callPool) getAsync(record record.Record, done func(record.Position, error)) *call {
	c := p.take()
	c.async = true
	c.done = done
	c.one[0] = record
	c.records = c.one[:]
	return c
}

// free returns an ended call to the pool. By then neither its queue nor its batch refers to it,
// and context watches refer only to queues.
func (c *call) free() {
	c.queue = nil
	c.records = nil
	c.batch = nil
	c.values = nil
	c.watch = nil
	c.async = false
	c.done = nil
	c.one[0] = record.Record{}
	c.share = nil
	c.condition = nil
	c.message = nil
	c.acked = 0
	c.batched = 0
	c.blocks = false
	c.cohort = nil
	c.output = nil
	c.pool.pool.Put(c)
}

// A completion is a call with the result that queue.unlock delivers to it.
type completion struct {
	call *call
	result
}

// A pendingBatch is an encoded batch without a final result.
type pendingBatch struct {
	data      []byte
	pooled    []byte          // the buffer that data was built in, if it is to be reused after success
	values    context.Context // carries the first call's trace values, but not its cancellation
	calls     []*call         // nil for canceled calls
	after     []completion    // results of later calls, to deliver after this batch's
	counts    []int           // number of records of each call
	size      int             // bytes held in Producer.buffer
	count     int
	first     record.Sequence
	since     time.Time // of the oldest call
	numbered  bool      // data has its producer identity and sequence number
	inFlight  bool      // sent, and awaiting a response
	sent      bool      // sent at least once
	handedOff bool      // a local partition owns data; copy it before changing it
	unknown   bool      // an attempt may have appended it
	denied    bool      // it was in a request that was denied; see denied.go
	renewed   int       // times that it got a new producer ID or epoch
	timeouts  int       // remote attempts that got no response
	excused   int       // failed uploads that did not count as waiting; see excuseUploadLocked
	crowded   bool      // the leader has last refused it because of an overload
	ordinal   int       // position among the queue's batches
	ticket    ticket    // its entry in the producer's count of batches; valid while inFlight
	flight    *flight   // its share of a window; valid while inFlight
	behind    bool      // when last sent, an earlier batch was in flight
	synced    bool      // a leader has had it in its journal; only with AcksLeader
	outputs   [][]byte  // of its first records, if the leader sent them with its acknowledgement

	terms messageid.Terms // zero unless the records have message IDs

	share     *share // the split call that its last call is a piece of, or nil
	abandoned error  // why an earlier piece of that split call failed
	withdrawn []bool // by call: canceled or denied, and to be removed from data; nil if none is
}
