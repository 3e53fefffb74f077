package httptransport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAddresses(t *testing.T) {
	for addr, want := range map[string][2]string{
		"a.shop:8080":                  {"http://a.shop:8080/_stele", "a.shop:8080"},
		"a.shop":                       {"http://a.shop/_stele", "a.shop:80"},
		"a.shop:8080/x":                {"http://a.shop:8080/x/_stele", "a.shop:8080"},
		"[fd00::1]:8080":               {"http://[fd00::1]:8080/_stele", "[fd00::1]:8080"},
		"https://a.shop":               {"https://a.shop/_stele", "a.shop:443"},
		"https://a.shop:8443/nodes/a/": {"https://a.shop:8443/nodes/a/_stele", "a.shop:8443"},
		"http://a.shop/a%2Fb":          {"http://a.shop/a%2Fb/_stele", "a.shop:80"},
	} {
		got, err := parseAddress(addr, "http")
		require.NoError(t, err, addr)
		require.Equal(t, want, [2]string{got.url.String(), got.hostPort})
		require.Equal(t, byte('/'), got.url.RequestURI()[0], addr)
	}

	for _, addr := range []string{
		"", ":8080", "http://0.0.0.0:8080", "http://[::]", "/run/a.sock", "ftp://a.shop", "a.shop:port",
		"https://ann:password@a.shop", "a.shop/?x", "a.shop#x", "a.shop/\r\nHost: b",
	} {
		_, err := parseAddress(addr, "http")
		require.Equal(t, errAddress, err, addr)
	}
}
