package main

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// A report is the result of one run of package service.
type report struct {
	Scenario string
	Figures  map[string]float64 // by feature/phase/measure
}

// A build is a test binary of package service.
type build struct {
	role   string // "release" or "tree"
	binary string
	keep   string // the directory for its reports; empty if they are not kept
}

// run returns the report of the nth run of a seed.
func (b build) run(seed uint64, n int) (r report, _ error) {
	dir := b.keep
	if dir == "" {
		scratch, err := os.MkdirTemp("", "compare")
		if err != nil {
			return r, err
		}
		defer os.RemoveAll(scratch)
		dir = scratch
	}

	// The name includes the role, so that two builds of one commit do not share their runs.
	program, err := os.ReadFile(b.binary)
	if err != nil {
		return r, err
	}
	sum := sha256.Sum256(program)
	file := filepath.Join(dir, fmt.Sprintf("%s-%x-%d-%d.json", b.role, sum[:6], seed, n))

	if _, err := os.Stat(file); err != nil {
		// Virtual time is cheapest on one thread.
		cmd := exec.Command(b.binary, "-test.run=TestService", "-test.timeout=10m", fmt.Sprint("-seed=", seed), "-report="+file)
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400")

		if output, err := cmd.CombinedOutput(); err != nil {
			_ = os.Remove(file) // a run can fail after it has written its report
			return r, fmt.Errorf("the %s did not finish: %w\n%.8000s", b.role, err, output)
		}
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return r, err
	}
	return r, json.Unmarshal(text, &r)
}
