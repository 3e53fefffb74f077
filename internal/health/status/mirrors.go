package status

import "sync"

// A MirrorKey names a mirror in metrics.
type MirrorKey struct {
	Source string // the name of the source
	Topic  string // in the source
}

// A Mirror describes a running mirror.
type Mirror struct {
	Lag      int64 // records that the destination lacks
	LagKnown bool  // it is not before the first contact with the destination
	Lost     uint64
}

// Mirrors holds the mirrors that run on a node. The zero value is empty, and it is safe for concurrent use.
type Mirrors struct {
	mu      sync.Mutex
	running map[*MirrorKey]func() Mirror
}

// Add registers a mirror until remove is called. describe must not block.
func (m *Mirrors) Add(key MirrorKey, describe func() Mirror) (remove func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == nil {
		m.running = map[*MirrorKey]func() Mirror{}
	}
	m.running[&key] = describe

	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.running, &key)
	}
}

// All describes the mirrors. For those that share a key, it has the highest lag and the sum of the losses.
func (m *Mirrors) All() map[MirrorKey]Mirror {
	m.mu.Lock()
	defer m.mu.Unlock()

	all := map[MirrorKey]Mirror{}
	for key, describe := range m.running {
		one := describe()
		other := all[*key]
		all[*key] = Mirror{
			Lag:      max(one.Lag, other.Lag),
			LagKnown: one.LagKnown || other.LagKnown,
			Lost:     one.Lost + other.Lost,
		}
	}
	return all
}
