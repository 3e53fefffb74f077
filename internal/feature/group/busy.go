package group

import (
	"maps"
	"slices"
	"sync"
)

// Busy reports whether a handler is running, or a consumer has delivered a record that it has not committed. The
// node then needs majorities to finish that work, which would otherwise be repeated.
func (s *Service) Busy() bool {
	return s.handlers.Load() > 0 || slices.ContainsFunc(s.consumers.all(), (*Consumer).busy)
}

func (c *Consumer) busy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, k := range c.mu.claims {
		if !k.lost && !k.released && k.committed.Before(k.delivered) {
			return true
		}
	}
	return c.mu.closing // without a majority, Close would wait for its timeout
}

// openConsumers holds the consumers whose Close has not returned. The zero value is empty.
type openConsumers struct {
	mu  sync.Mutex
	set map[*Consumer]bool
}

func (o *openConsumers) add(c *Consumer) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.set == nil {
		o.set = map[*Consumer]bool{}
	}
	o.set[c] = true
}

func (o *openConsumers) remove(c *Consumer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.set, c)
}

func (o *openConsumers) all() []*Consumer {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.set))
}
