package stores

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/internal/clustertime"
	"github.com/stelelog/stele/topic/record"
)

// InDoubt reports whether the cluster has had downtime that does not count yet.
func (r *Reference) InDoubt(ctx context.Context) bool {
	return r.handle.Load().service.env.Time.InDoubt(ctx)
}

// isFinal reports whether every replica would answer with a replica's error for longer than a call should wait.
func isFinal(err error) bool {
	_, tooLarge := errors.AsType[*record.TooLargeError](err)
	return tooLarge || permit.IsDenial(err) || errors.Is(err, clustertime.ErrInDoubt)
}
