package topic

import (
	"context"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/mirrorstate"
)

// serveMirror answers a request about the streams that other clusters copy into a partition. The feature has no
// background work, so it needs no server.
func (m *Manager) serveMirror(ctx context.Context, r *replica, request []byte) ([]byte, error) {
	l, err := m.leaderWithoutServer(r, ext.Mirrors, mirrorstate.VersionOf(request))
	if err != nil {
		return nil, err
	}
	return mirrorstate.Serve(ctx, l, request)
}
