package credwatch

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheProblemNamesTenUnencryptedPeers(t *testing.T) {
	names := strings.Fields("a b c d e f g h i j k l")
	require.NoError(t, describeUnencrypted(nil))
	require.EqualError(t, describeUnencrypted(names[:10]), "peers that cannot encrypt: a, b, c, d, e, f, g, h, i, j")
	require.EqualError(t, describeUnencrypted(names), "peers that cannot encrypt: a, b, c, d, e, f, g, h, i, j and 2 more")
}
