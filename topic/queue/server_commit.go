package queue

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/lease"
)

const (
	maxOps        = 256     // requests per command
	commandBytes  = 2 << 20 // of requests and leased records, after which a command is closed
	responseBytes = 1 << 20 // of records, after which a response is closed

	// saveClock is the longest interval between commands while timers are pending.
	// It bounds the time that an election takes off the state's clock.
	saveClock lease.Millis = 10_000
	// retryTimers is the pause after a failed command.
	retryTimers = 100 * time.Millisecond
)

// A request is an operation that waits for a command.
type request struct {
	ctx     context.Context
	limit   int
	op      lease.Op
	chosen  []lease.Item // to be leased
	records [][]byte     // by chosen item
	done    chan lease.OpResult
}

// leases reports whether r asks for records.
func (r *request) leases() bool {
	return r.op.Kind == lease.Lease || r.op.Kind == lease.Ack && r.limit > 0
}

// submit commits op and returns the encoded response.
func (s *server) submit(ctx context.Context, limit int, op lease.Op) ([]byte, error) {
	r := &request{ctx: ctx, limit: limit, op: op, done: make(chan lease.OpResult, 1)}
	select {
	case s.requests <- r:
	case <-ctx.Done():
		return nil, raftlog.Retry(ctx.Err())
	}
	var result lease.OpResult
	select {
	case result = <-r.done:
	case <-ctx.Done():
		select {
		case result = <-r.done:
		default:
			return nil, raftlog.UnknownCause(ctx)
		}
	}
	switch {
	case result.Err != nil:
		return nil, result.Err
	case r.leases():
		available, _ := s.available(op.Queue) // only a hint
		return appendMessages(result.Verdicts, available, r.chosen, r.records, result), nil
	case op.Kind == lease.Create:
		return result.Token.Append(nil), nil
	}
	return result.Verdicts, nil
}

// A committer is a server's only proposer. It has one command in flight, and the
// requests that arrive meanwhile share the next.
type committer struct {
	*server
	began    time.Time    // monotonic
	base     lease.Millis // the state's clock at that time
	revision lease.Token
	depth    uint64 // this partition's share of Stats.Depth
}

func (c *committer) now() lease.Millis {
	return c.base + lease.Millis(clock.System().Now().Sub(c.began).Milliseconds())
}

func (c *committer) run(ctx context.Context) {
	defer c.setDepth(0)
	c.began = clock.System().Now()
	c.view(func(st *lease.State) { c.base = st.Now })
	var pause time.Duration
	for ctx.Err() == nil {
		due, now := c.observe(), c.now()
		timer := c.env.Clock.NewTimer(max(duration(min(max(due, now)-now, millis(pollTime))), pause))
		var batch []*request
		select {
		case r := <-c.requests:
			batch = c.gather(r)
		case <-timer.C():
		case <-ctx.Done():
		}
		timer.Stop()
		if pause = 0; (len(batch) > 0 || due <= c.now()) && c.commit(ctx, batch) != nil {
			pause = retryTimers
		}
	}
}

// observe wakes the server's other goroutines if they have work, and returns when
// the next command is due.
func (c *committer) observe() (due lease.Millis) {
	start, end, _ := c.leader.Bounds() // zero bounds remove nothing
	var depth uint64
	c.view(func(st *lease.State) {
		if due = st.Due(start); due != lease.Never {
			due = min(due, st.Now+saveClock)
		}
		if st.Revision != c.revision {
			c.revision = st.Revision
			c.revised.Broadcast()
		}
		for _, q := range st.Queues {
			if depth += q.Counts(end).Depth; len(q.Failed) > 0 {
				c.failed.Broadcast()
			}
		}
	})
	c.setDepth(depth)
	return due
}

func (c *committer) setDepth(depth uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stats.Depth += depth - c.depth
	c.depth = depth
}

// gather returns the waiting requests that need a command, starting with r, and
// answers the others.
func (c *committer) gather(r *request) (batch []*request) {
	chosen := map[lease.Token]storage.Offset{} // the offsets below are taken
	for n, size := 1, 0; ; n++ {
		var err error
		if r.ctx.Err() != nil {
			err = raftlog.Retry(r.ctx.Err())
		} else if r.op.Kind == lease.Lease {
			err = c.choose(r, chosen)
		} else if r.leases() {
			_ = c.choose(r, chosen) // the Ack goes ahead, and the next Lease gets the error
		}
		if err != nil || r.op.Kind == lease.Lease && len(r.records) == 0 {
			r.done <- lease.OpResult{Err: err}
		} else {
			batch, size = append(batch, r), size+r.size()
		}
		if n == maxOps || size >= commandBytes || len(c.requests) == 0 {
			return batch
		}
		r = <-c.requests
	}
}

// size estimates the bytes that r adds to a command and its response.
func (r *request) size() int {
	n := 16 * (len(r.op.Items) + len(r.chosen))
	for _, record := range r.records {
		n += len(record)
	}
	for _, def := range r.op.Definitions {
		n += 512 + 16*len(def.Starts)
	}
	return n
}

// choose selects and reads the records for a Lease. Reading first means that a
// read error costs no attempt.
func (c *committer) choose(r *request, chosen map[lease.Token]storage.Offset) error {
	var offsets []storage.Offset
	key := cacheKey{server: c.server}
	err := c.viewQueue(r.op.Queue, func(q *lease.Queue, start, end storage.Offset) {
		offsets, key.channel = q.Candidates(max(start, chosen[q.ID]), end, r.limit), q.Channel
	})
	if len(offsets) == 0 {
		return err
	}
	w := c.cache.take(key)
	defer func() { c.cache.put(key, w) }()
	r.chosen, r.records = make([]lease.Item, 0, len(offsets)), make([][]byte, 0, len(offsets))
	var data []byte // a copy, because each record could pin a chunk of its own
	var ends []int
	for _, o := range offsets {
		record, err := w.record(c.leader, o)
		if err != nil {
			if len(ends) == 0 {
				return err
			}
			break
		}
		if data == nil {
			data = make([]byte, 0, min(len(record), responseBytes/len(offsets))*len(offsets))
		}
		data = append(data, record...)
		r.chosen, ends = append(r.chosen, lease.Item{Offset: o}), append(ends, len(data))
		if len(data) >= responseBytes {
			break
		}
	}
	from := 0
	for _, end := range ends {
		r.records, from = append(r.records, data[from:end]), end
	}
	chosen[r.op.Queue] = offsets[len(ends)-1] + 1
	return nil
}

func (c *committer) commit(ctx context.Context, batch []*request) error {
	command := lease.Command{Now: c.now(), Ops: make([]lease.Op, 0, 2*len(batch))}
	command.Start, _, _ = c.leader.Bounds() // zero bounds remove nothing
	for _, r := range batch {
		if r.op.Kind != lease.Lease {
			command.Ops = append(command.Ops, r.op)
		}
		if len(r.chosen) > 0 {
			command.Ops = append(command.Ops, lease.Op{Kind: lease.Lease, Queue: r.op.Queue, Items: r.chosen})
		}
	}
	value, err := c.leader.Propose(ctx, command.Encode())
	if err != nil {
		for _, r := range batch {
			r.done <- lease.OpResult{Err: err}
		}
		return err
	}
	result := value.(lease.Result)
	c.count(result)
	ops := result.Ops
	for _, r := range batch {
		var own lease.OpResult
		if r.op.Kind != lease.Lease {
			own, ops = ops[0], ops[1:]
		}
		if len(r.chosen) > 0 {
			ops[0].Verdicts = own.Verdicts // both fail or neither does
			own, ops = ops[0], ops[1:]
		}
		r.done <- own
	}
	if result.Removed > 0 {
		c.log().Warn("records were removed from the topic before a queue settled them", zap.Uint64("records", result.Removed))
	}
	return nil
}

func (s *Service) count(r lease.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stats.Delivered += r.Leased
	s.stats.Expired += r.Expired
	s.stats.Acked += r.Acked
	s.stats.DeadLettered += r.DeadLettered
	s.stats.Removed += r.Removed
}
