//go:build integration

package clustertest

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport"
)

// A delayingLink delays one request for a queue or the metadata, or its response.
type delayingLink struct {
	transport.Transport
	countdown atomic.Int64 // the call that brings it to 0 is delayed
	delay     atomic.Pointer[delay]
}

type delay struct{ request, response time.Duration }

func (l *delayingLink) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if (method != "topic.request" && method != "meta.propose") || l.countdown.Add(-1) != 0 {
		return l.Transport.Call(ctx, to, method, req)
	}

	d := l.delay.Load()
	time.AfterFunc(d.request, func() { _, _ = l.Transport.Call(context.Background(), to, method, req) })
	time.Sleep(d.response)
	return nil, transport.ErrInterrupted
}

func TestALateRequestOfEnsureQueueUndoesNoSetConfig(t *testing.T) {
	longtest.SkipSlow(t)
	link := new(delayingLink)
	configure := func(cfg *stele.Config) {
		cfg.NoRebalance = true
		if cfg.Name == "node-1" {
			cfg.Observer = true
			link.Transport = cfg.Transport
			cfg.Transport = link
		}
	}

	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		f.Create("t", stele.TopicConfig{Replicas: 1})
		caller := f.Node(f.Add())

		// An attempt of EnsureQueue ends after 3 s, and the operator acts after 1 s.
		for _, d := range []delay{{2 * time.Second, 2 * time.Second}, {0, 4 * time.Second}, {6 * time.Second, 4 * time.Second}} {
			link.delay.Store(&d)
			for nth, reached := int64(1), true; reached; nth++ {
				name := fmt.Sprint("q-", d.request, "-", nth)
				q, err := f.Node(0).EnsureQueue(f.Ctx, "t", name, stele.QueueConfig{Visibility: time.Minute})
				require.NoError(f, err)
				config := func() stele.QueueConfig {
					s, err := q.Status(f.Ctx)
					require.NoError(f, err)
					return s.Config
				}

				link.countdown.Store(nth)
				declared := make(chan error, 1)
				go func() {
					declared <- feature.ErrOf(caller.EnsureQueue(f.Ctx, "t", name, stele.QueueConfig{Visibility: time.Hour}))
				}()
				time.Sleep(time.Second)
				reached = link.countdown.Swap(0) <= 0

				// The operator reverts the declared change if it is in effect, and changes another setting.
				want := time.Hour
				if config().Visibility == time.Hour {
					want = time.Minute
				}
				require.NoError(f, q.SetConfig(f.Ctx, stele.QueueConfig{Visibility: time.Minute, RetryDelay: 7 * time.Second}))
				require.NoError(f, <-declared)

				time.Sleep(6 * time.Second)
				require.Equal(f, 7*time.Second, config().RetryDelay, name)
				require.Equal(f, want, config().Visibility, name)
				require.NoError(f, f.Node(0).DeleteQueue(f.Ctx, "t", name))
			}
		}
	}, configure)
}
