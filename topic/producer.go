package topic

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// ProducerConfig configures a Producer. The zero value is an idempotent
// producer without a name.
type ProducerConfig struct {
	// Name makes the producer keep its identity across restarts: a newer
	// producer of that name fences this one where it writes. Up to 249 bytes.
	// On one node, the producer created last is the newer one. Across nodes it is
	// the last to claim the name, with Producer.Claim or its first write.
	// Default: none, each producer has a new identity.
	Name string
	// Anonymous switches idempotence off: nothing is deduplicated, one batch of
	// a partition is on its way at a time, and a batch whose outcome is unknown
	// is not repeated. Not together with Name.
	Anonymous bool
	// Codec compresses batches, each one for itself, where that makes them
	// smaller: CodecNone, CodecS2 or CodecZstd. Default CodecNone.
	Codec Codec
	// MaxBatchBytes bounds the records of a batch, in bytes; the topic's own
	// bound holds too. A larger record travels alone. 1 KiB to 1 MiB. Default
	// 1 MiB.
	MaxBatchBytes int
	// MaxBufferedBytes bounds the records that wait in the producer or are on
	// their way, as they count against MaxBatchBytes; beyond it calls wait for
	// room, in the order in which they came. A larger call is accepted when there
	// is nothing else. A call is accepted or rejected as a whole. For ProduceAsync,
	// records also count until their callback starts. 1 KiB to 1 GiB. Default 64 MiB;
	// on a stele.Node, an eighth of Config.MemoryBytes.
	MaxBufferedBytes int
	// FailWhenFull makes calls that would have to wait for room fail at once,
	// with a *BufferFullError.
	FailWhenFull bool
	// MaxInFlight is how many batches of a partition may await a quorum at once:
	// 1 to 5. Below cluster version 4, it is 1 for a remote leader. The default is 2,
	// so that one is written while the next fills, or 5 with AcksLeader.
	MaxInFlight int
	// Acks selects when records are acknowledged. The default is AcksQuorum.
	Acks Acks
}

func (c ProducerConfig) withDefaults() ProducerConfig {
	c.MaxBatchBytes = cmp.Or(c.MaxBatchBytes, TargetBatchSize)
	c.MaxBufferedBytes = cmp.Or(c.MaxBufferedBytes, 64<<20)
	if c.Acks == AcksLeader {
		c.MaxInFlight = cmp.Or(c.MaxInFlight, maxInFlight)
	}
	c.MaxInFlight = cmp.Or(c.MaxInFlight, 2)
	if c.Anonymous {
		c.MaxInFlight = 1 // a repeated batch must not overtake
	}
	return c
}

func (c ProducerConfig) validate() error {
	switch {
	case c.Anonymous && c.Name != "":
		return fmt.Errorf("topic: ProducerConfig.Name is %q: an anonymous producer has none", c.Name)
	case len(c.Name) > 249:
		return fmt.Errorf("topic: ProducerConfig.Name has %d bytes: want up to 249", len(c.Name))
	case c.Acks > AcksNone:
		return &metastore.InvalidError{Field: "ProducerConfig.Acks", Value: fmt.Sprint(uint8(c.Acks)), Allowed: "AcksQuorum, AcksLeader or AcksNone"}
	case c.Codec > newestCodec:
		return fmt.Errorf("topic: ProducerConfig.Codec is %d: want %s", c.Codec, codecRange)
	case c.MaxBatchBytes < 1<<10 || c.MaxBatchBytes > TargetBatchSize:
		return fmt.Errorf("topic: ProducerConfig.MaxBatchBytes is %d: want 1024 to %d", c.MaxBatchBytes, TargetBatchSize)
	case c.MaxBufferedBytes < 1<<10 || c.MaxBufferedBytes > 1<<30:
		return fmt.Errorf("topic: ProducerConfig.MaxBufferedBytes is %d: want 1024 to %d", c.MaxBufferedBytes, 1<<30)
	case c.MaxInFlight < 1 || c.MaxInFlight > maxInFlight:
		return fmt.Errorf("topic: ProducerConfig.MaxInFlight is %d: want 1 to %d", c.MaxInFlight, maxInFlight)
	}
	return nil
}

// maxInFlight is below what a partition remembers of a producer, so that each
// batch on its way can be repeated.
const maxInFlight = 5

var _ = [RememberedBatches - maxInFlight]struct{}{}

// Producer writes records to topics. Its methods are safe for concurrent use.
//
// Records of calls that wait for the same partition travel together; an idle
// producer sends at once. What nobody answered is repeated, with the same sequence numbers
// and so without duplicates, until it is answered or the producer is closed.
// Calls to one partition that follow each other are appended in that order.
type Producer struct {
	m       *Manager
	cfg     ProducerConfig
	life    context.Context // ends when the producer is closed
	stop    context.CancelFunc
	running sync.WaitGroup
	room    budget // records without a result
	backlog budget // asynchronous records whose callback has not started
	name    *producerName
	rank    int           // creation order within name, from 1
	claimed notify.Signal // mu.identity or mu.failed changed
	calls   callPool
	copying bool // its records were accepted before, so Config.Validate does not apply

	forwards atomic.Bool   // see canForward
	lost     atomic.Uint64 // acknowledged records that failed
	advanced atomic.Int64  // time of the last success of any lane, in Unix nanoseconds
	gate     gate

	mu struct {
		sync.Mutex
		links       map[storage.NodeID]*link
		views       map[string]*topicView
		lanes       map[address]*lane    // that have not ended
		telling     map[*lane]bool       // that are calling back
		quiet       notify.Signal        // none is any more
		spent       map[address]identity // of lanes that have ended
		identity    identity
		asking      []*lane // for an identity
		identifying bool    // identify is running
		failed      error   // a newer producer of the name was met
		closing     bool    // no more calls
		closed      bool    // no more goroutines
	}
}

// NewProducer makes a producer. Errors are Refused, or Retry once the manager
// was closed.
func (m *Manager) NewProducer(cfg ProducerConfig) (*Producer, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, raftlog.Refused(err)
	}
	p := &Producer{m: m, cfg: cfg}
	p.room.max, p.room.fail = cfg.MaxBufferedBytes, cfg.FailWhenFull
	p.backlog.max, p.backlog.fail = cfg.MaxBufferedBytes, cfg.FailWhenFull
	p.life, p.stop = context.WithCancel(context.Background())
	p.mu.views, p.mu.lanes, p.mu.spent = map[string]*topicView{}, map[address]*lane{}, map[address]identity{}
	p.mu.telling, p.mu.links = map[*lane]bool{}, map[storage.NodeID]*link{}
	p.gate.p = p
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		p.stop()
		return nil, explain(p.life, raftlog.Retry(ErrClosed), "new producer")
	}
	m.rankLocked(p)
	m.mu.producers[p] = true
	return p, nil
}

// Produce appends records and returns where they are, in the order of records.
// They are durable on a quorum then, unless ProducerConfig.Acks asks for less.
// A record with a key goes to the partition
// that PartitionOf names, one without to any that has a leader; those without
// keys of one call stay together. Nothing of records is kept after the return.
//
// A call that fails leaves no hole: each partition appends a prefix, possibly
// empty, of the call's records for it.
//
// It waits, through changes of leaders, until ctx ends, or until CallTimeout of
// the manager if no leader took the records. That timeout restarts when their
// partition accepts earlier records and, if its leader is overloaded, when any
// partition does. A nil or empty records is no call.
//
// Errors: *TooLargeError, ErrKeyRequired, metastore.ErrTopicNotFound (after a linearizable
// read), metastore.ErrTopicDeleting, ErrTopicDeleted, ErrTopicIncarnationMismatch,
// *ValidationError, *FencedError, *NoLeaderError, *BufferFullError, metastore.ErrUnavailable,
// ErrClosed; *PartialError if the call's records went to several batches and only some of
// them arrived. When ctx ends the error matches ctx.Err(); it is Retry if the
// records were not on their way yet, else unknown: they may be appended later.
func (p *Producer) Produce(ctx context.Context, topic string, records ...Record) ([]Position, error) {
	if p.m.cfg.Trace == nil {
		return p.produceAny(ctx, topic, records)
	}
	ctx, end := p.traceProduce(ctx, topic, -1, records)
	positions, err := p.produceAny(ctx, topic, records)
	end(err)
	return positions, err
}

// traceProduce tells of a call.
func (p *Producer) traceProduce(ctx context.Context, topic string, partition int, records []Record) (context.Context, func(error)) {
	op := Operation{Name: OpProduce, Topic: topic, Partition: partition, Records: len(records), Bytes: sizeOf(records)}
	return p.m.cfg.Trace.begin(ctx, op)
}

func (p *Producer) produceAny(ctx context.Context, topic string, records []Record) ([]Position, error) {
	v, err := p.prepare(ctx, topic, records)
	if err != nil || len(records) == 0 {
		return nil, explain(ctx, err, "produce to %q", topic)
	}
	if len(records) == 1 || !anyKey(records) {
		return p.produce(ctx, p.choose(v, records[0].Key), records)
	}
	return p.scatter(ctx, v, records)
}

// ProduceTo is Produce to one partition, whatever the keys are. For a partition
// that the topic does not have the error is a *NoPartitionError.
func (p *Producer) ProduceTo(ctx context.Context, topic string, partition uint32, records ...Record) ([]Position, error) {
	if p.m.cfg.Trace == nil {
		return p.produceTo(ctx, topic, partition, records)
	}
	ctx, end := p.traceProduce(ctx, topic, int(partition), records)
	positions, err := p.produceTo(ctx, topic, partition, records)
	end(err)
	return positions, err
}

func (p *Producer) produceTo(ctx context.Context, topic string, partition uint32, records []Record) ([]Position, error) {
	l, err := p.prepareTo(ctx, topic, partition, records)
	if err != nil || len(records) == 0 {
		return nil, explain(ctx, err, "produce to %s/%d", topic, partition)
	}
	return p.produce(ctx, l, records)
}

// prepare refuses what cannot be appended, and finds the topic.
func (p *Producer) prepare(ctx context.Context, topic string, records []Record) (*topicView, error) {
	err := p.refuses(ctx, records)
	if err != nil {
		return nil, err
	}
	v, err := p.view(ctx, topic)
	if err == nil {
		err = cmp.Or(v.topic.CheckWritable(), tooLarge(records, int(v.topic.Config.MaxRecordBytes)), requireKeys(&v.topic, records))
	}
	if err == nil && !p.copying {
		err = p.m.Validate(ctx, topic, records...)
	}
	return v, err
}

// prepareTo is prepare for one partition.
func (p *Producer) prepareTo(ctx context.Context, topic string, partition uint32, records []Record) (*lane, error) {
	v, err := p.prepare(ctx, topic, records)
	if err != nil || len(records) == 0 {
		return nil, err
	}
	if checkPartition(&v.topic, partition) != nil { // in the life that this node knows of
		v.suspect.Store(true)
		if v, err = p.view(ctx, topic); err == nil {
			err = checkPartition(&v.topic, partition)
		}
		if err != nil {
			return nil, err
		}
	}
	return p.lane(v, partition), nil
}

// tooLarge returns a *TooLargeError, or nil.
func tooLarge(records []Record, limit int) error {
	for i := range records {
		if n := records[i].Size(); n > limit {
			return &TooLargeError{Record: i, Size: n, Max: limit}
		}
	}
	return nil
}

// refuses returns why a call is not to begin.
func (p *Producer) refuses(ctx context.Context, records []Record) error {
	switch {
	case ctx == nil:
		return ErrNoContext
	case ctx.Err() != nil:
		return raftlog.Retry(ctx.Err())
	}
	if err := tooLarge(records, MaxRecordSize); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closing {
		return raftlog.Retry(ErrClosed)
	}
	return p.mu.failed
}

// produce appends records to one partition, in pieces that fit a batch.
func (p *Producer) produce(ctx context.Context, l *lane, records []Record) ([]Position, error) {
	n, size := fitting(records, l.limit)
	if n == len(records) {
		c := p.calls.get(records, size)
		if err := p.begin(ctx, l, c); err != nil {
			return nil, err
		}
		base, err := c.wait(ctx)
		if err != nil {
			return nil, err
		}
		positions := make([]Position, n)
		for i := range positions {
			positions[i] = l.position(base, i)
		}
		return positions, nil
	}
	return p.produceSplit(ctx, l, records)
}

// begin takes room for a call and queues it.
func (p *Producer) begin(ctx context.Context, l *lane, c *call) error {
	since := p.m.cfg.Clock.Now()
	if err := p.reserve(ctx, c.size); err != nil {
		return l.about(err)
	}
	l.enqueue(ctx, since, c)
	return nil
}

// reserve takes size bytes of the buffer.
func (p *Producer) reserve(ctx context.Context, size int) error {
	if err := p.room.take(ctx, p.life, size); err != nil {
		return err
	}
	if p.m.draining.Load() { // after the room was taken: Drain counts it, or is seen here
		p.room.give(size)
		return ErrDraining
	}
	return nil
}

// fitting returns how many records from the front travel in one batch, and a
// bound of their size.
func fitting(records []Record, limit int) (n, size int) {
	for i := range records {
		s := records[i].Size() + recordOverhead
		if size+s > limit && i > 0 {
			return i, size
		}
		size += s
	}
	return len(records), size
}

func anyKey(records []Record) bool {
	for i := range records {
		if records[i].Key != nil {
			return true
		}
	}
	return false
}

func (p *Producer) failLanes(cause error) {
	for _, l := range p.allLanes() {
		l.fail(cause)
	}
}

func (p *Producer) allLanes() []*lane {
	p.mu.Lock()
	defer p.mu.Unlock()
	lanes := make([]*lane, 0, len(p.mu.lanes))
	for _, l := range p.mu.lanes {
		lanes = append(lanes, l)
	}
	return lanes
}

// fence ends a producer whose name a newer one has taken.
func (p *Producer) fence(err error) {
	p.refuseCalls(err)
	p.failLanes(err)
}

// refuseCalls has all calls that begin from now on fail.
func (p *Producer) refuseCalls(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.failed == nil {
		p.mu.failed = err
		p.claimed.Broadcast()
	}
}

// spawn starts a goroutine that Close waits for; false after it.
func (p *Producer) spawn(f func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return false
	}
	p.running.Go(f)
	return true
}
