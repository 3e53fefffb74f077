package ingress

import (
	"fmt"
	"sync"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/overload"
)

// maxLimiters bounds the limiters that a node remembers, including those of deleted topics.
const maxLimiters = 16 << 10

// limiters holds an overload.Limiter for each queue that calls of Accept wait in.
type limiters struct {
	mu sync.Mutex
	by map[ext.Partition]*overload.Limiter // the zero Partition stands for the local disk
}

// limiterFor returns the limiter of a call. A call that awaits delivery uses that of its first partition, so that
// an unavailable partition delays no other.
func (s *Service) limiterFor(topic string, first ext.Partition, awaitsDelivery bool) *overload.Limiter {
	if !awaitsDelivery {
		first = ext.Partition{}
	}

	all := &s.limiters
	all.mu.Lock()
	defer all.mu.Unlock()
	if l := all.by[first]; l != nil {
		return l
	}

	if all.by == nil || len(all.by) >= maxLimiters {
		all.by = map[ext.Partition]*overload.Limiter{}
	}

	what := "this node's disk"
	if awaitsDelivery {
		what = fmt.Sprintf("partition %s/%d", topic, first.Index)
	}
	all.by[first] = s.host.Overload().NewLimiter(s.env.Life, what)
	return all.by[first]
}
