//go:build integration

package drills

import (
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/text/units"
)

var zoneDrills = []drill{{
	code: "no_room_in_zone", detail: "MiB to node-2",
	cause: func(t *testing.T) (*stele.Node, func()) {
		const reserve = 8 << 20
		zones := map[string]string{"node-0": "a", "node-1": "b", "node-2": "c", "node-3": "a"}
		c := startSimulated(t, 3, func(cfg *stele.Config) {
			cfg.Zone = zones[cfg.Name]
			cfg.DiskReserve = reserve
		})
		f := feature.On(t, c.Node(0))
		f.Create("orders", stele.TopicConfig{})

		// The follower has no room for this record.
		c.Fill(2, reserve*9/16-c.Node(2).Status().Disk.Ballast)
		c.Sleep(5 * time.Second)
		f.Write("orders", 0, feature.Padded("large", 900<<10))
		c.Start(c.Add())

		return c.Node(0), func() {
			all, err := c.Node(0).Problems(f.Ctx)
			require.NoError(t, err)
			listed := all[slices.IndexFunc(all, func(p stele.Problem) bool { return p.Code == "no_room_in_zone" })]
			advised, err := units.ParseBytes(regexp.MustCompile(`\d+ ?MiB`).FindString(listed.Detail))
			require.NoError(t, err)

			c.Fill(2, c.Node(2).Status().Disk.Free+advised)
			f.Until("the replica is back", func() bool {
				orders, err := c.Node(0).DescribeTopic(f.Ctx, "orders")
				require.NoError(t, err)
				_, back := orders.Partitions[0].On(c.Node(2).Status().Node)
				return back
			})
		}
	},
}}
