//go:build integration

package client

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

// An answer that is cut off, or is about other records, acknowledges nothing.
func TestResultsCutOff(t *testing.T) {
	text := "ok 2 0 5\nretry 1 x\nend 3\n"
	for i := range len(text) - 1 { // without its last line feed it is whole
		_, err := DecodeResults(strings.NewReader(text[:i]), 3)
		require.Error(t, err, "%q", text[:i])
		require.Equal(t, stele.OutcomeUnknown, RemoteOutcome(err))
	}
	for _, bad := range []string{
		"ok 2 0 5\nend 2\n", "ok 4 0 5\nend 4\n", "ok 3 0 x\nend 3\n", "ok 3 0\nend 3\n", "ok -3 0 5\nend 3\n",
		"ok 99999999999999999999 0 5\nend 3\n", "ok 2 0 1\nok 2 0 3\nend 3\n", "<html>\n", "",
	} {
		_, err := DecodeResults(strings.NewReader(bad), 3)
		require.Error(t, err, "%q", bad)
		require.Equal(t, stele.OutcomeUnknown, RemoteOutcome(err))
	}
	_, err := DecodeResults(io.MultiReader(strings.NewReader("ok 3 0 5\n"), errReader{}), 3)
	require.ErrorContains(t, err, "reset")
}

type errReader struct{}

func (errReader) Read([]byte) (int, error) { return 0, errors.New("reset") }
