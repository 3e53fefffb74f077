package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAFailureIsKeptAndCounted(t *testing.T) {
	const child = "SHAKE_TEST_CHILD"
	if os.Getenv(child) != "" {
		t.Fatal("bad luck")
	}
	t.Setenv(child, "1")
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "failed"), 0o755))
	self, err := os.Executable()
	require.NoError(t, err)
	tests := []test{{"a/b", t.Name(), self, dir}, {"a/b", "TestAnotherGoIsRefused", self, dir}}
	for _, failures := range []int{1, 0} { // the second goes on with the other test
		h, err := newHunt(dir, tests)
		require.NoError(t, err)
		require.NoError(t, h.try(t.Context()))
		require.Equal(t, failures, h.failures)
		require.Equal(t, 1, h.tallies[tests[0].String()].Failures)
	}
	said, err := os.ReadFile(filepath.Join(dir, "failed", "b."+t.Name()+".1"))
	require.NoError(t, err)
	require.Regexp(t, `(?s)^cd .* SHAKE_YIELD=\d+ .*bad luck`, string(said))
}

// A patch that found no place would shake nothing, and say that all is well.
func TestAnotherGoIsRefused(t *testing.T) {
	goroot := t.TempDir()
	require.NoError(t, os.MkdirAll(filepath.Join(goroot, "src", "runtime"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(goroot, "src", "runtime", "proc.go"), []byte("package runtime\n"), 0o644))
	_, err := writeOverlay(goroot, t.TempDir(), t.TempDir())
	require.ErrorContains(t, err, "runtime/proc.go has")
}
