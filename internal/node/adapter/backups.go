package adapter

import "github.com/stelelog/stele/internal/health/status"

// Backups describes the cluster's backups by the local metadata. It is zero on a client, and before the
// node has joined.
func (p Parts) Backups() status.Backups {
	if p.Topics == nil {
		return status.Backups{}
	}
	return p.Topics.Internals().Archiving.Status()
}
