package service

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestStopReturnsAFailureThatNoCallbackReceived(t *testing.T) {
	for name, late := range map[string]bool{"in time": false, "after its deadline": true} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(f *feature.Fixture) {
				f.Create("t", stele.TopicConfig{})
				s := mustStart(f, Config{}, func(*Service) {})
				p, err := s.Producer()
				require.NoError(f, err)

				// The record's own deadline must not be taken for that of the flush.
				expired, cancel := context.WithTimeout(f.Ctx, 0)
				defer cancel()
				p.ProduceAsync(expired, "t", stele.Record{}, nil)

				ctx := f.Ctx
				if late {
					ctx = expired
				}
				require.ErrorContains(f, s.Stop(ctx), "1 record(s) failed and no callback received the error")
			})
		})
	}
}
