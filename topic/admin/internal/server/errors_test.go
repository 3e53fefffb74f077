//go:build integration

package server

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestManualListsEveryErrorCode(t *testing.T) {
	manual, err := os.ReadFile("../../../../docs/admin.md")
	require.NoError(t, err)
	for _, c := range errorClasses {
		require.True(t, strings.Contains(string(manual), "`"+c.code+"`"), c.code)
	}
}
