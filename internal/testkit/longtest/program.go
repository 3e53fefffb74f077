package longtest

import (
	"os"
	"os/exec"
	"testing"
)

// Program returns the path of the first of the named programs that is installed. It
// skips the test unless long tests are enabled. If none is installed, it skips the
// test, or fails it if STELE_TOOLS=1.
func Program(t testing.TB, names ...string) string {
	t.Helper()
	Skip(t)
	for _, name := range names {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	if os.Getenv("STELE_TOOLS") == "1" {
		t.Fatalf("%s is not installed", names[0])
	}
	t.Skipf("%s is not installed", names[0])
	return ""
}
