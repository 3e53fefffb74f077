package producer

import "github.com/stelelog/stele/metastore"

// Cache reports whether t, the result of an earlier lookup, is still current, and caches
// it if so.
func (p *Producer) Cache(t metastore.Topic) bool {
	_, ok := p.cacheTopic(t)
	return ok
}

// IsCached reports whether a call for the topic needs no lookup.
func (p *Producer) IsCached(name string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	v := p.mu.views[name]
	return v != nil && v.fresh()
}

// CacheSize returns the number of topics and partitions that p keeps state for.
func (p *Producer) CacheSize() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.views) + len(p.mu.queues) + len(p.mu.spent)
}
