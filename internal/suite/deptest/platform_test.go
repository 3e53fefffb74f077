package deptest

import (
	"regexp"
	"strings"
	"testing"
)

// CI runs only on Linux, so nothing else would notice a new test that fails on other systems. This
// check finds the most common causes, file by file.
func TestTestsThatNeedUnixSaySo(t *testing.T) {
	needUnix := []string{"os.Symlink(", "os.Chmod(", "os.Chown(", "Process.Signal(", `Listen("unix"`, `"sh", "-c"`}
	saysSo := regexp.MustCompile(`^//go:build (.* )?(unix|linux)\b|platform\.Need(Unix|Linux)\(`)

	eachFile(t, []string{".go"}, func(name, text string) {
		thisFile := name == "internal/suite/deptest/platform_test.go"
		if !strings.HasSuffix(name, "_test.go") || strings.HasSuffix(name, "_linux_test.go") || thisFile {
			return
		}

		for _, use := range needUnix {
			if strings.Contains(text, use) && !saysSo.MatchString(text) {
				t.Errorf("%s contains %s: begin the test with platform.NeedUnix", name, use)
			}
		}
	})
}
