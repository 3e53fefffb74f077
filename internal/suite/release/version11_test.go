//go:build integration

package release

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/mirror"
)

// checkVersion11 reads the report of version11.go, if the fixture in dir has it. checkVersion10 needs the rest.
func checkVersion11(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	if !has(dir, Version11File) {
		return
	}

	sources, err := mirror.Sources(ctx, node, RefusedTopic)
	require.NoError(t, err)
	require.Len(t, sources, 1)
	require.Equal(t, "device", sources[0].Name)
	require.Equal(t, "record_refused", sources[0].Stopped)
}
