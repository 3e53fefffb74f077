package txn

import (
	"iter"
	"maps"
	"sync"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/relay"
	"github.com/stelelog/stele/topic/internal/send"
	"github.com/stelelog/stele/topic/internal/txnstate"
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

// reserve reports whether the topics of items have space. If so, the items count until
// release is called.
func (q *quota) reserve(s *txnstate.State, items []relay.Item) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	total := int64(s.Backlog() + q.total)
	if float64(total) >= topicQuota.Share*txnstate.MaxBacklog { // else no topic is past its share
		topics, partitions := map[storage.Incarnation]int64{}, map[ext.Partition]int64{}
		for _, sizes := range []iter.Seq2[ext.Partition, int]{s.Backlogs(), maps.All(q.proposed)} {
			for to, size := range sizes {
				topics[to.Incarnation] += int64(size)
				partitions[to] += int64(size)
			}
		}
		for _, item := range items {
			u := send.Usage{Total: total, Topic: topics[item.To.Incarnation], Partition: partitions[item.To]}
			if !topicQuota.Admits(u, int64(txnstate.Size(item))) {
				return false
			}
		}
	}
	q.addLocked(items, 1)
	return true
}

func (q *quota) release(items []relay.Item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.addLocked(items, -1)
}

func (q *quota) addLocked(items []relay.Item, sign int) {
	if q.proposed == nil {
		q.proposed = map[ext.Partition]int{}
	}
	for _, item := range items {
		size := sign * txnstate.Size(item)
		q.total += size
		if q.proposed[item.To] += size; q.proposed[item.To] == 0 {
			delete(q.proposed, item.To)
		}
	}
}
