package topic_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func TestMetadataDigestsAreNotKept(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 1, 1)
		c.Segment = 4 << 10
		c.StartAll()
		for i := range 30 {
			c.Create(fmt.Sprintf("%0100d", i), 1)
		}
		rig.Pass(70 * time.Second)
		segments, err := c.Node(1).Meta.Group().Log().Segments()
		require.NoError(t, err)
		require.Greater(t, len(segments), 1)
		require.Positive(t, c.Node(1).Topics.Stats().Verified)
		require.Zero(t, c.Node(1).Topics.MetadataDigests())
	})
}
