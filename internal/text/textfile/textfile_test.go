package textfile

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecode(t *testing.T) {
	for _, saved := range []string{"aé", "\ufeffaé", "\xff\xfea\x00\xe9\x00", "\xfe\xff\x00a\x00\xe9", "a\x00\xe9\x00", "\x00a\x00\xe9"} {
		require.Equal(t, "aé", string(Decode([]byte(saved))), "%q", saved)
	}
	require.Empty(t, Decode(nil))
}

func TestPathsAreNotKeyMaterial(t *testing.T) {
	for _, path := range []string{"", "MINE", "/etc/stele/node.key", `C:\Program Files\stele\ключ.pem`} {
		require.False(t, IsKeyMaterial(path), path)
	}
}
