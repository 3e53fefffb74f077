package archive

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// The manual quotes these figures. Most are for the signs of life, which only a cluster that uses RestoreAuto leaves.
func TestRequestsOfAnIdleCluster(t *testing.T) {
	longtest.Skip(t)
	openShop(t, 3, func(s *site) {
		time.Sleep(5 * time.Minute)

		hourly := map[string]int{}
		for _, op := range []string{"", "create", "list"} {
			hourly[op] = -s.store.Requests(op)
		}
		time.Sleep(time.Hour)
		for op := range hourly {
			hourly[op] += s.store.Requests(op)
		}

		s.Logf("%d requests in an hour, with %d creates and %d listings", hourly[""], hourly["create"], hourly["list"])
		require.InEpsilon(s, 360, hourly["create"], 0.1)
		require.InEpsilon(s, 1080, hourly["list"], 0.1)
	})
}
