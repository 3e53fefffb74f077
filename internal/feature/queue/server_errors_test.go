package queue

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestLastErrorsAreBounded(t *testing.T) {
	var l lastErrors
	for i := range storage.Offset(5 * keptErrors) {
		l.set(failedJob{offset: i}, failures{text: "failed"})
		require.Equal(t, "failed", l.get(failedJob{offset: max(i-keptErrors, 0)}).text)
	}
	require.LessOrEqual(t, len(l.newer)+len(l.older), 2*keptErrors)
	require.Empty(t, l.get(failedJob{}))
}
