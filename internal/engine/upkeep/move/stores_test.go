package move

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
)

func TestMovesThatWaitForAStore(t *testing.T) {
	serves := storeCopy{standing.Counts, status.StoreServing, true}
	loads := storeCopy{standing.Counts, status.StoreLoading, true}
	failed := storeCopy{standing.Counts, status.StoreFailed, true}
	unknown := storeCopy{node: standing.Counts}
	drains := storeCopy{standing.Draining, status.StoreServing, true}
	stops := storeCopy{standing.Stopping, status.StoreServing, true}
	down := storeCopy{standing.Down, status.StoreServing, true}

	type kept = []storeCopy
	for name, c := range map[string]struct {
		old   storeCopy
		added *storeCopy
		kept  kept
		waits bool
	}{
		"balance":                           {serves, &loads, kept{serves, serves}, true},
		"balance, once loaded":              {serves, &serves, kept{loads, loads}, false},
		"balance, before any report":        {unknown, &unknown, kept{unknown, unknown}, true},
		"a store that fails everywhere":     {failed, &failed, kept{failed, failed}, false},
		"a hand-over while another serves":  {stops, &loads, kept{serves, loads}, false},
		"a hand-over of the last to serve":  {stops, &loads, kept{loads, loads}, true},
		"a hand-over that saves a majority": {stops, &loads, kept{down, loads}, false},
		"a hand-over of the only log":       {stops, &loads, nil, false},
		"a decommission of the only log":    {drains, &loads, nil, true},
		"the other that served is down":     {drains, &loads, kept{down, loads}, true},
		"a rebuild":                         {down, &loads, kept{loads, loads}, false},
		"a removal":                         {serves, nil, kept{serves}, false},
		"a removal of the last to serve":    {serves, nil, kept{loads}, true},
	} {
		require.Equal(t, c.waits, awaitsStore(c.old, c.added, c.kept), name)
	}
}
