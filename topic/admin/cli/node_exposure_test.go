//go:build integration

package cli

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheAPIIsOpenByDefaultOnlyOnLoopback(t *testing.T) {
	for line, open := range map[string]bool{
		"-name a":                            true,
		"-name a -http localhost:8101":       true,
		"-name a -http :8101":                false,
		"-name a -http 10.0.0.1:8101":        false,
		"-name a -peers a=a:7101@a:8101":     false,
		"-name a -http :8101 -insecure":      true,
		"-name a -http :8101 -trust-network": false,
	} {
		n, err := parseNode(strings.Fields(line), console{err: io.Discard, insecure: true})
		require.NoError(t, err)
		require.Equal(t, open, n.Admin.Insecure, line)
	}
}
