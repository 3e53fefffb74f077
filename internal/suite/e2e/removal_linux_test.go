//go:build integration

package e2e

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/transport"
)

// A node with the default settings fills a file system of 512 MiB with twelve partitions. Each case mostly waits, so
// many can run at once. Run it as root:
//
//	STELE_LONG=1 go test -tags integration -run TestEveryRemovalFreesARealDisk -real.disk -parallel 8 -v .
//
// Property: S6
func TestEveryRemovalFreesARealDisk(t *testing.T) {
	if !*realDisk {
		t.Skip("say -real.disk")
	}

	const size = 512 << 20
	for _, r := range removals {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			self := stele.Peer{Name: "n1", Addr: "n1:1"}
			cfg := stele.Config{
				Cluster:        "c",
				Name:           self.Name,
				Dir:            filepath.Join(smallMount(t, size), "data"),
				InitialMembers: []stele.Peer{self},
				Transport:      transport.NewNetwork(1, nil).Transport(self.Addr),
			}
			if r.configure != nil {
				r.configure(&cfg)
			}

			node, err := stele.Open(t.Context(), cfg)
			require.NoError(t, err)
			defer node.Abort()

			d := &removalRig{
				Fixture:    feature.On(t, node),
				nodes:      []*stele.Node{node},
				size:       size,
				partitions: 12,
				limit:      4 << 20,
			}
			d.verify(r)
		})
	}
}
