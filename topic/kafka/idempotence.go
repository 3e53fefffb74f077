package kafka

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// An idempotent Kafka producer is a native producer: its ID comes from the metadata,
// and its epoch and sequence numbers go into the stored batch. The partition's
// replicated state then recognizes a repeated batch, whichever node it reaches.
//
// Unlike a native producer, it cannot recover when a partition has forgotten it or its topic
// was created again. Its batches therefore ask to be accepted then.

// producerIDs issues producer IDs and recognizes them.
//
// A partition assumes that IDs only grow. Once it had forgotten a producer with a
// made-up high ID, it would refuse every new producer.
type producerIDs struct {
	meta    *metastore.Store
	mask    uint64        // keeps another cluster's IDs from passing for native producers here
	highest atomic.Uint64 // known to have been issued
	asking  chan struct{} // holds a value while highest is being updated
}

func newProducerIDs(meta *metastore.Store, cluster storage.ClusterID) *producerIDs {
	return &producerIDs{meta: meta, mask: be.Uint64(cluster[:]) & math.MaxInt64, asking: make(chan struct{}, 1)}
}

func (p *producerIDs) issue(ctx context.Context) (int64, error) {
	id, _, err := p.meta.AllocateProducer(ctx, metastore.ProducerRequest{})
	if err != nil {
		return -1, raftlog.Retry(metastore.ErrUnavailable) // an unused ID does no harm
	}
	for old := p.highest.Load(); old < uint64(id) && !p.highest.CompareAndSwap(old, uint64(id)); {
		old = p.highest.Load()
	}
	return int64(uint64(id) ^ p.mask), nil
}

// native returns the native ID of a Kafka producer.
func (p *producerIDs) native(ctx context.Context, kafkaID int64) (topic.ProducerID, error) {
	id := uint64(kafkaID) ^ p.mask
	if id > p.highest.Load() {
		select {
		case p.asking <- struct{}{}:
			defer func() { <-p.asking }()
		case <-ctx.Done():
			return 0, raftlog.Retry(ctx.Err())
		}
	}

	if id > p.highest.Load() { // another node may have issued it; a new ID is above all of those
		if _, err := p.issue(ctx); err != nil {
			return 0, err
		}
	}
	if id == 0 || id > p.highest.Load() {
		return 0, refuse(errInvalidRecord, "producer ID %d was not issued by this cluster; restart the producer", kafkaID)
	}
	return topic.ProducerID(id), nil
}

func (c *call) initProducerID(ctx context.Context, req *kmsg.InitProducerIDRequest, resp *kmsg.InitProducerIDResponse) {
	var err error
	if req.TransactionalID == nil || *req.TransactionalID == "" {
		resp.ProducerID, err = c.producers.issue(ctx)
	} else {
		err = c.refuseTransactions()
	}
	resp.ErrorCode = codeOf(err, errCoordinatorLoading)
	if err != nil {
		resp.ProducerEpoch = -1
	}
}

// sequenceSpan is where Kafka's sequence numbers wrap to 0. Native ones do not wrap.
// Tests lower it.
var sequenceSpan topic.Sequence = 1 << 31

// unwrap returns the native sequence number nearest to next that a client would send
// as sequence.
func unwrap(sequence int32, next topic.Sequence) topic.Sequence {
	ahead := (topic.Sequence(sequence) - next) % sequenceSpan
	if ahead > sequenceSpan/2 && next+ahead >= sequenceSpan {
		return next + ahead - sequenceSpan
	}
	return next + ahead
}

// A partition accepts any first batch of a producer, so one that was already on its way must
// not overtake a batch that has just been refused.
const (
	refusalMemory = 10 * time.Second
	maxRefusals   = 4096
)

var errOvertakes = refuse(errNotLeader, "an earlier batch of the producer must be repeated first")

// A stream is the batches of one producer epoch for one partition.
type stream struct {
	topic     string
	partition int32
	producer  int64
	epoch     int16
}

// refusals holds the first refused batch of each stream. The zero value is ready to use.
type refusals struct {
	mu    sync.Mutex
	first map[stream]refused
}

type refused struct {
	sequence int32
	at       time.Time
}

// streamOf returns the stream and sequence number of a batch that may be invalid. ok is false
// if its producer is not idempotent.
func streamOf(topic string, in kmsg.ProduceRequestTopicPartition) (s stream, sequence int32, ok bool) {
	if len(in.Records) < batchHeader || len(topic) > storage.MaxNameLength {
		return s, 0, false
	}
	s.topic = topic
	s.partition = in.Partition
	s.producer, s.epoch, sequence = recordBatch(in.Records).producer()
	return s, sequence, s.producer >= 0
}

// note records that a batch was refused.
func (r *refusals) note(topic string, in kmsg.ProduceRequestTopicPartition) {
	s, sequence, ok := streamOf(topic, in)
	if !ok || r.overtakes(topic, in) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.first == nil || len(r.first) >= maxRefusals {
		r.first = map[stream]refused{}
	}
	r.first[s] = refused{sequence, time.Now()}
}

// overtakes reports whether a batch follows one that was refused and has not been repeated.
func (r *refusals) overtakes(topic string, in kmsg.ProduceRequestTopicPartition) bool {
	s, sequence, _ := streamOf(topic, in)
	r.mu.Lock()
	defer r.mu.Unlock()
	first, ok := r.first[s]
	if ok && sequence > first.sequence && time.Since(first.at) < refusalMemory {
		return true
	}
	delete(r.first, s)
	return false
}
