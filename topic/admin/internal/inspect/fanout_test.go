//go:build integration

package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAttachmentVerdicts(t *testing.T) {
	var a attachment
	command := func(body ...byte) { a.command(append([]byte{17: 8, 80: 6, 1}, body...)) }
	admit := func(epoch, from, to byte) bool { return a.admit([]byte{16: 2, 80: 4, 7, epoch, 0, from, 0, 0, to, 0}) }
	command(1, 1, 1, 0)
	require.True(t, admit(1, 0, 5))
	require.False(t, admit(1, 0, 6), "a retry")
	command(2, 1, 0, 5, 0, 0, 7, 0)
	require.True(t, admit(1, 7, 8))
	command(1, 2, 0, 0)
	command(1, 1, 1, 0)
	require.False(t, admit(1, 8, 9), "detached")
	command(1, 3, 3, 0)
	require.True(t, admit(3, 0, 9))
}
