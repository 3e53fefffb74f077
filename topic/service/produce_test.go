package service

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestTheProducerCompressesAndIsFlushedByStop(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Create("t", stele.TopicConfig{})
		s := mustStart(f, Config{}, func(*Service) {})
		p, err := s.Producer()
		require.NoError(f, err)
		again, _ := s.Producer()
		require.Same(f, p, again)

		var results []error
		p.ProduceAsync(f.Ctx, "t", stele.Record{Value: make([]byte, 64<<10)}, func(_ stele.Position, err error) { results = append(results, err) })
		require.NoError(f, s.Stop(f.Ctx))
		require.Equal(f, []error{nil}, results)
		require.Less(f, f.Current().Status().Partitions[0].LogBytes, int64(16<<10))
		_, err = s.Producer()
		require.ErrorIs(f, err, stele.ErrClosed)
	})
}
