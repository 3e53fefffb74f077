package stores

import (
	"errors"

	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/record"
)

// isFinal reports whether every replica would answer with a replica's error for longer than a call should wait.
func isFinal(err error) bool {
	_, tooLarge := errors.AsType[*record.TooLargeError](err)
	return tooLarge || permit.IsDenial(err) || errors.Is(err, clustertime.ErrInDoubt)
}
