package kafka

import (
	"context"
	"math"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// An idempotent Kafka producer is a native producer: its ID comes from the metadata,
// and its epoch and sequence numbers go into the stored batch. The partition's
// replicated state then recognizes a repeated batch, whichever node it reaches.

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
	err := errTransactions
	if req.TransactionalID == nil || *req.TransactionalID == "" {
		resp.ProducerID, err = c.producers.issue(ctx)
	}
	if resp.ErrorCode = codeOf(err, errCoordinatorLoading); err != nil {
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
