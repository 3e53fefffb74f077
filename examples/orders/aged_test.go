//go:build integration

package main

import (
	"encoding/json"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/service"
)

// The first process cannot send mail and crashes at once. Old orders expire before the next process starts.
func TestTheServiceStartsOnAnOldCluster(t *testing.T) {
	longtest.SkipSlow(t)
	t.Chdir(t.TempDir())

	feature.Run(t, 3, func(f *feature.Fixture) {
		past := aged.Live(f, f.Cluster, aged.Config{
			Age:    30 * 24 * time.Hour,
			Topics: []aged.Topic{{Name: orders.Name, Partitions: 4}, {Name: emails.Name, Partitions: 4}},
		})
		f.Allow(10 * time.Minute)

		first, err := service.Start(f.Ctx, f.Node(2), service.Config{}, setup)
		require.NoError(f, err)
		time.Sleep(50 * time.Millisecond) // its consumer joins, but has committed nothing
		f.Kill(2)
		_ = first.Stop(f.Ctx) // it reports the crash

		time.Sleep(15 * time.Second)
		require.NoError(f, os.Mkdir("mail", 0o700))
		unsent := f.Read(emails.Name)
		f.Restart(2)
		s, err := service.Start(f.Ctx, f.Node(2), service.Config{}, setup)
		require.NoError(f, err)

		// The jobs that the first process had received return when their leases end.
		time.Sleep(35 * time.Second)
		placed := f.Read(orders.Name)
		time.Sleep(time.Second)

		// Each of these orders has an item of its own.
		for _, record := range placed {
			require.Equal(f, "1\n", serve(s, "/sales/"+orderOf(f, record.Value).Item).Body.String(), "%s", record.Value)
		}
		require.NotEmpty(f, unsent)
		for _, record := range unsent {
			require.FileExists(f, "mail/"+orderOf(f, record.Value).ID)
		}

		past.RequireExpiring()
		require.NoError(f, s.Stop(f.Ctx))
	})
}

func orderOf(t testing.TB, value []byte) Order {
	var o Order
	require.NoError(t, json.Unmarshal(value, &o))
	return o
}
