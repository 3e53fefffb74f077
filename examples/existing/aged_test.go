package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/service"
)

// The mail server is down at first, and the node restarts meanwhile. The new queue keeps old signups from expiring.
func TestTheAppStartsOnAnOldNode(t *testing.T) {
	longtest.SkipSlow(t)

	feature.Run(t, 1, func(f *feature.Fixture) {
		address := func(n int) []byte { return fmt.Appendf(nil, `"customer-%d@example.com"`, n) }
		past := aged.Live(f, f.Cluster, aged.Config{
			Age:    30 * 24 * time.Hour,
			Topics: []aged.Topic{{Name: signups.Name, Value: address}},
		})
		f.Allow(10 * time.Minute)

		var welcomed sync.Map
		repaired := time.Now().Add(15 * time.Second)
		a := &app{sendMail: func(_ context.Context, to, _ string) error {
			if time.Now().Before(repaired) {
				return errors.New("the mail server is down")
			}
			welcomed.Store(to, true)
			return nil
		}}

		s, err := service.Start(f.Ctx, f.Node(0), service.Config{}, a.setup)
		require.NoError(f, err)
		time.Sleep(5 * time.Second)
		waiting := f.Read(signups.Name)
		require.NotEmpty(f, waiting)

		require.NoError(f, s.Stop(f.Ctx))
		f.Stop(0)
		time.Sleep(10 * time.Second)
		f.Restart(0)
		s, err = service.Start(f.Ctx, f.Node(0), service.Config{}, a.setup)
		require.NoError(f, err)

		time.Sleep(15 * time.Second)
		for _, signup := range waiting {
			_, sent := welcomed.Load(strings.Trim(string(signup.Value), `"`))
			require.True(f, sent, "%s", signup.Value)
		}

		past.RequireExpiring()
		require.NoError(f, s.Stop(f.Ctx))
	})
}
