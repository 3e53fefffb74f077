package peers

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestANewNodeTrustsTheMetadataAboutASilentPeer(t *testing.T) {
	const patience = 3
	require.True(t, (&link{down: true}).silent(patience))
	require.False(t, (&link{}).silent(patience))
	require.False(t, (&link{down: true, seen: true}).silent(patience), "its own probes know better")
	require.False(t, (&link{down: true, via: 2}).silent(patience), "a relay reaches it")
}
