package enum

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestName(t *testing.T) {
	for v, want := range []string{"off", "on", "state(2)"} {
		require.Equal(t, want, Name(uint8(v), "state(%d)", "off", "on"))
	}
}
