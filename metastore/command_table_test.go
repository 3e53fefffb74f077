package metastore

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryCommandHasEveryRule(t *testing.T) {
	var b strings.Builder
	for kind := range NewestCommand + 1 {
		d := newDecoder(nil)
		r, c := d.command(kind)
		if c == nil {
			require.Zero(t, r, "type %d", kind)
			continue
		}

		require.NotZero(t, r.retry, "%T", c)
		require.NotZero(t, r.disk, "%T", c)
		require.NotZero(t, r.effect, "%T", c)
		require.NotNil(t, r.access, "%T", c)
		fmt.Fprintf(&b, "%d %T retry=%d disk=%d effect=%d\n", kind, c, r.retry, r.disk, r.effect)
	}
	golden(t, "rules", b.String())
}
