//go:build integration

package clustertest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestShutdownReturnsAFailureThatNoCallHasReturned(t *testing.T) {
	for name, flushed := range map[string]bool{"not flushed": false, "flushed": true} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(f *feature.Fixture) {
				p, err := f.Current().NewProducer(stele.ProducerConfig{})
				require.NoError(f, err)
				p.ProduceAsync(f.Ctx, "missing", stele.Record{}, nil)

				if flushed {
					require.ErrorIs(f, p.Flush(f.Ctx), stele.ErrTopicNotFound)
					require.NoError(f, f.Current().Shutdown(f.Ctx))
					return
				}
				require.ErrorIs(f, f.Current().Shutdown(f.Ctx), stele.ErrTopicNotFound)
				require.ErrorIs(f, p.Close(f.Ctx), stele.ErrTopicNotFound, "Shutdown leaves the error with the producer")
			})
		})
	}
}
