package machine

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/engine/ext"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestEveryFeatureHasACompleteKind(t *testing.T) {
	for id := ext.Queues; id <= ext.MaxID; id++ {
		kind := KindOf(id)
		_, err := kind.Decode(nil)
		require.NoError(t, err, "feature %d", id)

		classifiedByTopic := id == ext.Queues || id == ext.Compaction
		require.Equal(t, classifiedByTopic, kind.Classify == nil, "say what a client needs for the requests of feature %d", id)
	}
	require.Zero(t, KindOf(ext.Stores))
}
