//go:build integration

package daemon

import (
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

// That there is no leader is said when it lasts, once, and again the next time.
func TestNoLeaderIsSaidOnce(t *testing.T) {
	var s silence
	at := time.Unix(0, 0)
	said := func(code stele.ReadinessCode, after time.Duration) (n int) {
		for range after / time.Second {
			if at = at.Add(time.Second); s.long(code, at) {
				n++
			}
		}
		return n
	}
	require.Zero(t, said(stele.WaitingForMembers, time.Minute))
	require.Zero(t, said(stele.NoLeader, 10*time.Second))
	require.Zero(t, said(stele.Ready, time.Second))
	require.Zero(t, said(stele.NoLeader, 10*time.Second), "it began anew")
	require.Equal(t, 1, said(stele.NoLeader, time.Hour))
	require.Zero(t, said(stele.CatchingUp, time.Second))
	require.Equal(t, 1, said(stele.NoLeader, time.Hour))
}

func TestLogShowsDates(t *testing.T) {
	var log strings.Builder
	newLogger(zapcore.AddSync(&log), zap.InfoLevel).Info("renewed", zap.Time("until", time.Date(2031, 3, 12, 0, 0, 0, 0, time.UTC)))
	require.Contains(t, log.String(), "2031-03-12T00:00:00")
}

func TestAStopDeliversTheRecordsOfTheProgramsProducers(t *testing.T) {
	d, err := Start(t.Context(), &Flags{
		Config:      stele.Config{Name: "a", Dir: t.TempDir()},
		HTTP:        "127.0.0.1:0",
		StopTimeout: 10 * time.Minute,
	}, io.Discard, nil)
	require.NoError(t, err)
	_, err = d.Node.CreateTopic(t.Context(), "t", stele.TopicConfig{})
	require.NoError(t, err)

	// Each record needs a batch of its own, so most are still queued at the stop.
	producer, err := d.Node.NewProducer(stele.ProducerConfig{MaxBatchBytes: 1024})
	require.NoError(t, err)
	results := make(chan error, 100)
	for range cap(results) {
		producer.ProduceAsync(t.Context(), "t", stele.Record{Value: make([]byte, 900)}, func(_ stele.Position, err error) { results <- err })
	}

	require.NoError(t, d.Stop(nil))
	for range cap(results) {
		require.NoError(t, <-results)
	}
}
