package stele

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/node/discovery"
)

func TestOnlyMembersDefaultToTheMachine(t *testing.T) {
	join := []string{"localhost:7942"}
	member := Config{Join: join}.withMachineDefaults(t.Context()).withDefaults()
	require.Equal(t, discovery.MachineName(), member.Name)
	require.Equal(t, "localhost:7942", member.Advertise)
	require.Equal(t, "localhost:7942", member.Listen)

	client, err := (&ClientConfig{Addrs: join}).config()
	require.NoError(t, err)
	require.Empty(t, client.Advertise)
	require.Empty(t, client.Listen)
}
