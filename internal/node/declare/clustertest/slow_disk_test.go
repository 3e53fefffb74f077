//go:build integration

package clustertest

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// The other members commit the change, while the caller's own disk keeps it from applying that.
func TestEnsureTopicReturnsTheSettingsThatItHasWritten(t *testing.T) {
	const stall = 4 * time.Second // longer than an attempt

	var countdown atomic.Int64 // the sync of the caller's journal that brings it to 0 stalls
	disks := map[string]*simfs.FS{}

	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		f.OK(f.Node(0).EnsureTopic(f.Ctx, "t", stele.TopicConfig{Retention: stele.Retention{Age: day}}))

		caller := (f.MetadataLeader() + 1) % 3
		disks[fmt.Sprint("node-", caller)].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") && countdown.Add(-1) == 0 {
				time.Sleep(stall)
			}
			return nil
		})

		written := 0
		for nth := range int64(8) {
			age := time.Duration(2+nth) * day
			countdown.Store(1 + nth)
			returned, err := f.Node(caller).EnsureTopic(f.Ctx, "t", stele.TopicConfig{Retention: stele.Retention{Age: age}})
			require.NoError(f, err)
			countdown.Store(0)

			// A change that the attempt has not written follows in the background, after a pause.
			stored, err := f.Node(f.MetadataLeader()).DescribeTopic(f.Ctx, "t")
			require.NoError(f, err)
			require.Equal(f, stored.Config.Retention.Age, returned.Config.Retention.Age, "sync %d stalls", 1+nth)
			if stored.Config.Retention.Age == age {
				written++
			}
			time.Sleep(time.Minute)
		}
		require.NotZero(f, written)
	}, func(cfg *stele.Config) { disks[cfg.Name] = cfg.FS.(*simfs.FS) })
}
