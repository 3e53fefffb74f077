package stele

import (
	"crypto/tls"
	"net"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/node/discovery"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/transport"
)

func TestAConfigurationKeepsNoSliceOfItsCaller(t *testing.T) {
	addrs := []string{"a:1"}
	secret := []byte("0123456789abcdef")
	peers := []Peer{{Name: "a"}}
	member := Config{InitialMembers: peers, Join: addrs, Secret: secret}.withDefaults()
	client, err := (&ClientConfig{Addrs: addrs, Secret: secret}).config()
	require.NoError(t, err)

	clear(addrs)
	clear(secret)
	clear(peers)
	require.Equal(t, "a", member.InitialMembers[0].Name)
	for _, cfg := range []Config{member, client} {
		require.Equal(t, []string{"a:1"}, cfg.Join)
		require.Equal(t, "0123456789abcdef", string(cfg.Secret))
	}
}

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

func TestWhichConfigurationsHaveAnOpenPort(t *testing.T) {
	require.True(t, new(Config).hasOpenPort())
	require.True(t, (&Config{ServerTLS: new(tls.Config)}).hasOpenPort(), "it only encrypts")

	for name, cfg := range map[string]Config{
		"Secret":      {Secret: []byte("0123456789abcdef")},
		"LoadSecrets": {LoadSecrets: func() (Secrets, error) { return Secrets{}, nil }},
		"TLS":         {TLS: new(TLS)},
		"ServerTLS":   {ServerTLS: &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert}},
		"Listener":    {Listener: new(net.TCPListener)},
		"Transport":   {Transport: transport.NewNetwork(0, nil).Transport("a")},
	} {
		require.False(t, cfg.hasOpenPort(), name)
	}
}

func TestMemoryBudgetFollowsTheLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(400 << 20))
	for _, c := range []struct {
		cfg      Config
		budget   int64
		warnings int
	}{
		{Config{}, 512 << 20, 1},
		{Config{MemoryPercent: 50}, 200 << 20, 0},
		{Config{MemoryPercent: 50, MemoryBytes: 400 << 20}, 400 << 20, 0},
	} {
		core, logs := observer.New(zap.WarnLevel)
		c.cfg.Dir, c.cfg.FS, c.cfg.DiskReserve, c.cfg.Logger = "/node", simfs.New(1), -1, zap.New(core)
		n, err := Open(t.Context(), c.cfg)
		require.NoError(t, err)
		n.Abort()
		require.Equal(t, c.budget, n.cfg.MemoryBytes)
		require.Equal(t, c.warnings, logs.FilterField(zap.String("source", "GOMEMLIMIT")).Len())
	}
	for _, percent := range []int{-1, 101} {
		_, err := Open(t.Context(), Config{Dir: "/node", FS: simfs.New(1), MemoryPercent: percent})
		require.Equal(t, &ConfigError{"MemoryPercent", percent, "0, or 1 to 100"}, err)
	}
}
