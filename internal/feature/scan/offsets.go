package scan

import (
	"context"

	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/topic"
)

// Offsets returns the range of each partition of a topic, indexed by partition. It
// includes every record acknowledged before the call. Offsets waits for unavailable
// partitions until ctx ends.
func Offsets(ctx context.Context, m *topic.Manager, name string) ([]Range, error) {
	source := m.Internals()
	topics, err := source.Topics(ctx, name)
	if err != nil {
		return nil, err
	}
	ranges := make([]Range, len(topics[0].Partitions))
	err = fetch.Each(ctx, len(ranges), func(ctx context.Context, i int) (err error) {
		ranges[i].Start, ranges[i].End, err = source.Open(&topics[0], uint32(i)).Bounds(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return ranges, nil
}
