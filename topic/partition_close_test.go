package topic_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A closed partition keeps applying until its group is closed, since an error would fail the
// group.
func TestClosingFailsNoGroup(t *testing.T) {
	for range 50 { // select chooses randomly between two ready cases
		r := open(t, topic.PartitionConfig{})
		r.partition.Close()
		var h history
		h.commit(storage.EntryNormal, rig.Encode(batch.Info{Incarnation: someIncarnation}, someTime, rig.Record("x")))
		_, err := r.apply(h.after(1))
		require.NoError(t, err)
	}
}
