package main

import (
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// describeMachine returns what every result of this invocation shares.
func describeMachine() result.Machine {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // Linux only
	return result.Machine{Commit: commit(), Go: runtime.Version(), CPU: cpuModel(string(cpuinfo)), CPUs: runtime.NumCPU()}
}

// cpuModel returns the first model name in the text of /proc/cpuinfo, or the architecture.
func cpuModel(cpuinfo string) string {
	for line := range strings.Lines(cpuinfo) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == "model name" {
			return strings.Join(strings.Fields(value), " ")
		}
	}
	return runtime.GOARCH
}

// commit returns the commit that the program was built from, with "-dirty" if the source
// differed from it. "go run" records none, so the fallback is the working directory's.
func commit() string {
	var revision string
	var dirty bool
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "vcs.revision" {
				revision = s.Value
			}
			dirty = dirty || (s.Key == "vcs.modified" && s.Value == "true")
		}
	}
	if revision == "" {
		head, err := exec.Command("git", "rev-parse", "HEAD").Output()
		if err != nil {
			return ""
		}
		changes, err := exec.Command("git", "--no-optional-locks", "status", "--porcelain", "--", ":/*.go", ":/*go.mod").Output()
		revision = string(head)
		dirty = err != nil || len(changes) > 0
	}
	revision = revision[:min(len(revision), 12)]
	if dirty {
		revision += "-dirty"
	}
	return revision
}
