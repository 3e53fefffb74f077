package admit_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/topic/record"
)

func TestRecordsWithoutSkipHeadersAreNotCopied(t *testing.T) {
	ctx := t.Context()
	records := []record.Record{{}, {Headers: []record.Header{{Key: "stele-mirror-source"}, {Key: "own"}}}}

	require.Zero(t, testing.AllocsPerRun(10, func() {
		admit.WithoutSkipHeaders(ctx, records)
		admit.DropSkipHeaders(ctx, &records[1])
	}))
	require.Len(t, records[1].Headers, 2)
}
