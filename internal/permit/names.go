package permit

import (
	"sync"

	"github.com/stelelog/stele/raftlog"
)

// maxNames bounds a Names.
const maxNames = 1 << 16

// A QueueID identifies a queue in requests.
type QueueID struct {
	Topic    raftlog.Incarnation
	Epoch    uint32
	Sequence uint64
}

// Names remembers the names of queues. The zero value is empty. It is safe for concurrent use.
type Names struct {
	mu   sync.Mutex
	byID map[QueueID]string
}

// Lookup returns the name of a queue, from find unless it is known.
func (c *Names) Lookup(id QueueID, find func() (string, error)) (string, error) {
	c.mu.Lock()
	name, ok := c.byID[id]
	c.mu.Unlock()
	if ok {
		return name, nil
	}
	name, err := find()
	if err != nil {
		return "", err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byID == nil || len(c.byID) >= maxNames {
		c.byID = map[QueueID]string{}
	}
	c.byID[id] = name
	return name, nil
}
