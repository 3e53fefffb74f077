package main

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// A report is the result of one run of package service.
type report struct {
	Scenario  string
	Supported bool               // its disks and links are within the supported conditions of docs/guarantees.md
	Figures   map[string]float64 // by feature/phase/measure
}

// A build is a test binary of package service.
type build struct {
	role   string // "release" or "tree"
	binary string
	dir    string    // for its reports
	prefix string    // of their names
	cover  *coverage // nil unless the binary was built with -cover
}

func newBuild(role, binary, dir string) (build, error) {
	program, err := os.ReadFile(binary)
	sum := sha256.Sum256(program)

	return build{
		role:   role,
		binary: binary,
		dir:    dir,
		prefix: fmt.Sprintf("%s-%x", role, sum[:6]), // with the role, two builds of one commit share no run
	}, err
}

// run returns the report of the nth run of a seed. It does not repeat a run whose report exists, unless it
// collects coverage.
func (b build) run(seed uint64, n int) (r report, _ error) {
	file := filepath.Join(b.dir, fmt.Sprintf("%s-%d-%d.json", b.prefix, seed, n))

	if _, err := os.Stat(file); err != nil || b.cover != nil {
		// Virtual time is cheapest on one thread.
		cmd := exec.Command(b.binary, "-test.run=TestService", "-test.timeout=10m", fmt.Sprint("-seed=", seed), "-report="+file)
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400")
		if b.cover != nil {
			cmd.Args = append(cmd.Args, "-test.coverprofile="+file+".cover")
			defer os.Remove(file + ".cover") // it has megabytes
		}

		if output, err := cmd.CombinedOutput(); err != nil {
			_ = os.Remove(file) // a run can fail after it has written its report
			return r, fmt.Errorf("the %s did not finish: %w\n%.8000s", b.role, err, output)
		}
	}

	if b.cover != nil {
		profile, err := os.ReadFile(file + ".cover")
		if err = cmp.Or(err, b.cover.add(string(profile))); err != nil {
			return r, err
		}
	}

	text, err := os.ReadFile(file)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(text, &r); err != nil {
		return r, err
	}

	if names := faults(r.Figures); b.role == "tree" && len(names) > 0 {
		return r, fmt.Errorf("the tree has %v: %s", names, r.Scenario)
	}
	return r, nil
}
