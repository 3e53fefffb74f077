package txn

import (
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/storage"
)

// topicQuota leaves space for a transaction of MaxSize beside an unavailable topic.
var topicQuota = send.Quota{Limit: txnstate.MaxBacklog, Share: 1.0 / 3}

// A quota divides a coordinator's backlog among topics. The leader enforces it before it
// proposes a commit, so it is no part of the replicated state.
type quota struct {
	mu       sync.Mutex
	proposed map[ext.Partition]int // sizes of the commits in flight
	total    int
}

// A shortage is why a commit has no room.
type shortage struct {
	item  int  // index of an item whose partition or topic is full, or -1 if the coordinator is
	share bool // its topic is past its share
}

// reserve returns nil if there is room for items. They then count until release is called.
// available is nil, or tells for each item whether its partition has just responded.
func (q *quota) reserve(s *txnstate.State, items []copystate.Item, available []bool) *shortage {
	if !s.Fits(items) {
		full := map[ext.Partition]bool{}
		for to, size := range s.Backlogs() {
			full[to] = size >= txnstate.TargetBacklog
		}
		return &shortage{item: slices.IndexFunc(items, func(it copystate.Item) bool { return full[it.To] })}
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	total := int64(s.Backlog() + q.total)
	if float64(total) >= topicQuota.Share*txnstate.MaxBacklog { // else no topic is past its share
		topics := map[storage.Incarnation]int64{}
		partitions := map[ext.Partition]int64{}
		for _, sizes := range []iter.Seq2[ext.Partition, int]{s.Backlogs(), maps.All(q.proposed)} {
			for to, size := range sizes {
				topics[to.Incarnation] += int64(size)
				partitions[to] += int64(size)
			}
		}

		for i, item := range items {
			u := send.Usage{Total: total, Topic: topics[item.To.Incarnation], Partition: partitions[item.To]}
			atRisk := int64(txnstate.Size(item))
			if available != nil && available[i] {
				atRisk = 0
			}
			if !topicQuota.Admits(u, atRisk) {
				return &shortage{item: i, share: true}
			}
		}
	}

	q.addLocked(items, 1)
	return nil
}

func (q *quota) release(items []copystate.Item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.addLocked(items, -1)
}

func (q *quota) addLocked(items []copystate.Item, sign int) {
	if q.proposed == nil {
		q.proposed = map[ext.Partition]int{}
	}
	for _, item := range items {
		size := sign * txnstate.Size(item)
		q.total += size
		q.proposed[item.To] += size
		if q.proposed[item.To] == 0 {
			delete(q.proposed, item.To)
		}
	}
}
