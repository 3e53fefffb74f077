//go:build integration

package drills

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var droppedDrills = []drill{{
	code:    "records_dropped",
	subject: stele.ProblemSubject{Topic: "t"},
	detail:  "context canceled",
	lingers: 10 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := startWithRecord(t, stele.Retention{})
		producer, err := f.Connect().NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)

		var corrected atomic.Bool
		go func() {
			for testcluster.SleepIn(t.Context(), 20*time.Second) {
				request, finish := context.WithCancel(t.Context())
				finish()
				if corrected.Load() {
					request = context.WithoutCancel(request)
				}
				producer.ProduceAsync(request, "t", stele.Record{Value: []byte("click")}, nil)
			}
		}()
		return f.Node(0), func() { corrected.Store(true) }
	},
}}
