package kafka

import (
	"context"
	"reflect"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	// maxFetchBytes bounds the records of a response, except for its first.
	maxFetchBytes = 4 << 20
	// maxFetchWait bounds a long poll.
	maxFetchWait = 30 * time.Second
	// maxReads bounds the partitions that are being read here, and those at other nodes.
	maxReads = 16
	// framing estimates the bytes of a response for a partition, besides its records.
	framing = 64
	// lastPaddedFetch is the newest version of Fetch that the Reader of kafka-go sends. See batchWriter.pad.
	lastPaddedFetch = 10
)

// A fetching is one partition of a Fetch request.
type fetching struct {
	topic *metastore.Topic
	as    presentation
	in    *kmsg.FetchRequestTopicPartition
	out   *kmsg.FetchResponseTopicPartition
	route route
	bytes [2]int // its records in the response's buffer
	need  int    // the memory that it must wait for to send its first batch, or 0

	from    storage.Offset // where a read begins: the client's offset, or after the counted records
	next    storage.Offset // after the records of the last read
	behind  bool           // the log continues after next
	counted int            // the bytes from the client's offset to from
}

// fetch answers without a fetch session, so clients list all partitions each time.
//
// A waiting fetch holds no records, so that any number of them can wait. While there are fewer
// than MinBytes, it counts and drops each new record, and reads them all again to respond.
func (c *call) fetch(ctx context.Context, req *kmsg.FetchRequest, resp *kmsg.FetchResponse) {
	if req.SessionID != 0 && req.SessionEpoch > 0 {
		resp.ErrorCode = errFetchSessionIDNotFound
		return
	}

	wait := min(max(millis(req.MaxWaitMillis), 0), maxFetchWait)
	deadline := time.Now().Add(wait)
	ctx, cancel := withTimeout(ctx, wait+requestTimeout)
	defer cancel()

	parts, failed := c.planFetch(ctx, req, resp)
	buf := c.buffers.Get()
	c.release = func() { c.buffers.Put(buf) }
	limit := min(max(int(req.MaxBytes), 1), maxFetchBytes)

	due := failed || len(req.Topics) == 0
	counted := 0 // bytes that were read and dropped while waiting
	for {
		urgent, need := c.readAll(ctx, parts, limit, &buf.Bytes)
		size := len(buf.Bytes)
		left := time.Until(deadline)
		enough := need == 0 && counted+size >= min(int(req.MinBytes), limit)
		due = due || urgent || enough || left <= 0 || ctx.Err() != nil || c.charged.wanted()
		if due && need == 0 && counted == 0 {
			c.responseBytes = size + framing*(1+len(parts))
			for _, p := range parts {
				if p.bytes[1] > p.bytes[0] {
					p.out.RecordBatches = buf.Bytes[p.bytes[0]:p.bytes[1]]
				}
			}
			return
		}

		c.buffers.Put(buf)
		c.reserved.shrink(0)
		if c.cost > freeBytes { // look at c.charged.wanted again
			left = min(left, stallTimeout)
		}

		var err error
		switch {
		case need > 0:
			err = c.reserved.grow(ctx, need)
		case due:
			counted = 0
			for i := range parts {
				parts[i].rewind()
			}
		default:
			counted += size
			for i := range parts {
				parts[i].advance()
			}
			c.awaitRecords(ctx, parts, left)
		}

		buf = c.buffers.Get()
		if err != nil {
			for _, p := range parts {
				p.out.ErrorCode = fetchCodeOf(err)
			}
			return
		}
	}
}

// advance counts the records of the last read, and makes the next one begin after them.
func (p *fetching) advance() {
	p.from = p.next
	p.counted += p.bytes[1] - p.bytes[0]
}

// rewind makes the next read begin at the client's offset.
func (p *fetching) rewind() {
	p.from = storage.Offset(p.in.FetchOffset)
	p.counted = 0
}

// planFetch lays out the response and returns the partitions to read. Their order
// rotates, so that none starves when responses are full.
func (c *call) planFetch(ctx context.Context, req *kmsg.FetchRequest, resp *kmsg.FetchResponse) (parts []fetching, failed bool) {
	resp.Topics = make([]kmsg.FetchResponseTopic, len(req.Topics))
	for i, in := range req.Topics {
		t, err := c.topic(ctx, Read, in.Topic)
		var as presentation
		if err == nil {
			as = presentationOf(t, c.readsSnappy)
			as.padsGaps = req.Version <= lastPaddedFetch
		}

		resp.Topics[i] = kmsg.FetchResponseTopic{Topic: in.Topic, Partitions: make([]kmsg.FetchResponseTopicPartition, len(in.Partitions))}
		for j := range in.Partitions {
			out := &resp.Topics[i].Partitions[j]
			out.Default()
			// Some clients cannot decode null records.
			out.Partition = in.Partitions[j].Partition
			out.HighWatermark = -1
			out.RecordBatches = []byte{}

			if err == errOffsetsTopic {
				out.HighWatermark = 0
				out.LastStableOffset = 0
				out.LogStartOffset = 0
				continue
			}

			out.ErrorCode = fetchCodeOf(err)
			if err != nil {
				failed = true
				continue
			}

			parts = append(parts, fetching{
				topic: t,
				as:    as,
				in:    &in.Partitions[j],
				out:   out,
				from:  storage.Offset(in.Partitions[j].FetchOffset),
			})
		}
	}

	if len(parts) < 2 {
		return parts, failed
	}
	first := c.fetches % len(parts)
	c.fetches = first + 1
	return append(parts[first:], parts[:first]...), failed
}

// readAll replaces *records with up to limit bytes from parts, or fewer if memory is
// short. It reports whether waiting is pointless, because a partition failed or has more
// than one read returns. If need is not 0, it has read nothing: the first batch needs that much.
func (c *call) readAll(ctx context.Context, parts []fetching, limit int, records *[]byte) (urgent bool, need int) {
	*records = (*records)[:0]
	limit = c.reserved.upTo(limit)
	for i := range parts {
		p := &parts[i]
		start := len(*records)
		room := max(min(int(p.in.PartitionMaxBytes), limit-start), 0)
		if start == 0 {
			room = max(room, 1)
		}

		full, err := c.read(ctx, p, room, records)
		need = p.need
		p.need = 0
		if need > 0 {
			return false, need
		}
		if full && room >= limit-start {
			limit = 0 // the other partitions report only their range
		}

		p.bytes = [2]int{start, len(*records)}
		p.out.ErrorCode = fetchCodeOf(err)
		overPartitionLimit := p.counted+len(*records)-start > max(int(p.in.PartitionMaxBytes), 0)
		urgent = urgent || full || p.behind || err != nil || overPartitionLimit
	}
	return urgent, 0
}

// read appends up to room bytes of one partition to *records, or one batch of any
// size if there are none yet and there is memory for it.
func (c *call) read(ctx context.Context, p *fetching, room int, records *[]byte) (full bool, err error) {
	if p.route, err = c.route(ctx, p.topic, p.in.Partition); err != nil {
		return false, err
	}
	if p.in.FetchOffset < 0 {
		return false, &topic.OutOfRangeError{Offset: storage.Offset(p.in.FetchOffset)}
	}
	if full, err = c.readRouted(ctx, p, room, records); is[*topic.OutOfRangeError](err) {
		return false, c.confirmOutOfRange(ctx, p, err)
	}
	return full, err
}

func (c *call) readRouted(ctx context.Context, p *fetching, room int, records *[]byte) (full bool, err error) {
	reads := c.localReads
	from := p.from
	if p.route.changed == nil {
		reads = c.remoteReads
	}

	turn, err := reads.take(ctx, 1)
	if err != nil {
		return false, err
	}
	defer reads.give(turn)

	conv := c.getConverter()
	scratch := c.buffers.Get()
	defer c.putConverter(conv)
	defer c.buffers.Put(scratch)

	f, err := c.host.Fetch(ctx, p.route.node, p.route.Partition, from, room, &scratch.Bytes)
	if err != nil {
		return false, err
	}

	p.out.HighWatermark = int64(f.End)
	p.out.LastStableOffset = int64(f.End)
	p.out.LogStartOffset = int64(f.Start)
	p.next = max(from, f.Next)
	p.behind = p.next > from && p.next < f.End // a read ends at a batch, so it can be short of room

	first := len(*records) == 0
	*records, full, err = conv.toKafka(*records, f.Batches, from, room, first, p.as)
	if n := len(*records); err == nil && first && !c.reserved.try(n) { // a part of the batch is better than waiting
		if *records, full, err = conv.toKafka((*records)[:0], f.Batches, from, room, false, p.as); len(*records) == 0 {
			p.need = n
		}
	}
	if err != nil {
		return false, refuse(errStorage, "%v", err)
	}

	if conv.gapEnd > from {
		c.gaps.add(p.route.Partition, gap{from: from, end: conv.gapEnd, isLast: conv.gapEnd == f.End, seen: time.Now()})
	}
	return full || (room == 0 && from < f.End), nil
}

// confirmOutOfRange returns cause if a quorum agrees. The error makes clients reset
// their position, and a deposed leader may merely be behind.
func (c *call) confirmOutOfRange(ctx context.Context, p *fetching, cause error) error {
	ctx, cancel := withTimeout(ctx, reportTimeout)
	defer cancel()
	start, end, err := c.host.Open(p.topic, p.route.Index).Bounds(ctx)
	if from := storage.Offset(p.in.FetchOffset); err != nil || (from >= start && from <= end) {
		return errElsewhere
	}
	p.out.HighWatermark = int64(end)
	p.out.LastStableOffset = int64(end)
	p.out.LogStartOffset = int64(start)
	return cause
}

// awaitRecords waits up to d for a change in any of parts.
func (c *call) awaitRecords(ctx context.Context, parts []fetching, d time.Duration) {
	var remote sync.WaitGroup
	defer remote.Wait()
	ctx, cancel := withTimeout(ctx, d)
	defer cancel()
	cases := []reflect.SelectCase{{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(ctx.Done())}}
	for _, p := range parts {
		if p.route.changed != nil {
			cases = append(cases, reflect.SelectCase{Dir: reflect.SelectRecv, Chan: reflect.ValueOf(p.route.changed)})
			continue
		}
		remote.Go(func() {
			_, _ = c.host.Open(p.topic, p.route.Index).Await(ctx, p.from) // the next read reports errors
			cancel()
		})
	}
	reflect.Select(cases)
}
