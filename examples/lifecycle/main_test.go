//go:build integration

package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		require.NoError(t, run(t.Context(), &out))
		require.Equal(t, `d is a learner
d is a voter
c can stop
c is marked dead
c has caught up: false, knows the new topic: false
c has caught up: true, knows the new topic: true
c quarantined "order 1": its topic was deleted
d was removed, and its reader ended
d cannot return with its old directory
`, out.String())
	})
}
