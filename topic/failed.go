package topic

// HasFailedReplicas reports whether Status would list a replica with an error.
// It is much cheaper than Status and safe for concurrent use.
func (m *Manager) HasFailedReplicas() bool {
	m.mu.RLock()
	closed := len(m.mu.failures)
	m.mu.RUnlock()
	return closed > 0 || m.cfg.Host.Stats().GroupsFailed > 0
}
