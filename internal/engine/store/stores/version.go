package stores

import (
	"context"

	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/topic"
)

// Require returns a *metastore.ClusterVersionError unless every replica knows the queries of a
// cluster version.
func (h *Handle) Require(ctx context.Context, version uint64) error {
	meta := h.service.env.Meta
	switch {
	case ctx == nil:
		return topic.ErrNoContext
	case meta.ClusterVersion() >= version:
		return nil
	}
	if err := meta.Barrier(ctx); err != nil {
		return calls.ReadError(err)
	}
	return meta.Require(version)
}

// Supports reports whether the cluster is known to have a version. It does not block.
func (r *Reference) Supports(version uint64) bool {
	return r.handle.Load().service.env.Meta.ClusterVersion() >= version
}
