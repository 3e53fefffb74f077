package send

import "sync"

// Demand counts a node's idle queue workers by topic. While a topic has any, a stream to it should not pause
// to form larger batches. The zero value is ready to use, and it is safe for concurrent use.
type Demand struct {
	mu      sync.Mutex
	byTopic map[string]int
}

// Add changes the count of a topic by n.
func (d *Demand) Add(topic string, n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byTopic == nil {
		d.byTopic = map[string]int{}
	}

	d.byTopic[topic] += n
	if d.byTopic[topic] == 0 {
		delete(d.byTopic, topic)
	}
}

// Has reports whether a topic has idle workers.
func (d *Demand) Has(topic string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byTopic[topic] > 0
}
