package topic

import (
	"context"
	"math"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/wire"
)

// CheckWrite implements ext.Host. Members of every release check a request's rights before they look at
// their replica, which then rejects this one for its term and for its missing batch.
func (h extHost) CheckWrite(ctx context.Context, p ext.Partition) error {
	if !h.m.cfg.Meta.IsClient() {
		return nil
	}

	member, _ := h.m.cfg.Meta.Leader()
	request := wire.EncodeProduce(address{Incarnation: p.Incarnation, Partition: p.Index}, math.MaxUint64, nil)
	_, err := h.m.call(ctx, member, wire.MethodProduce, request, 0)
	return err
}
