package topic

// Drain has the producers of this node take in no more records, which they
// refuse with ErrDraining, and returns how many bytes of records they took in and
// have not answered. Once it returned 0 it goes on to, until Undrain.
func (m *Manager) Drain() (bytes uint64) { return m.producers.Drain() }

// Undrain takes Drain back.
func (m *Manager) Undrain() { m.producers.Undrain() }
