package stores

// Supports reports whether the cluster is known to have a version. It does not block.
func (r *Reference) Supports(version uint64) bool {
	return r.handle.Load().service.env.Meta.ClusterVersion() >= version
}
