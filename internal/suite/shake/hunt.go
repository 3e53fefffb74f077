package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// test is one test function, built.
type test struct{ pkg, name, binary, source string }

func (t test) String() string { return t.pkg + "." + t.name }

// tally is what became of one test so far.
type tally struct {
	Runs, Failures int
	Seconds        float64
}

// cost is the seconds of one run.
func (t tally) cost() float64 { return t.Seconds / float64(max(t.Runs, 1)) }

// served orders the tests: one that takes four times as long is run half as often.
// Those below 20 ms, most of which leave nothing to luck, are all alike.
func (t tally) served() float64 { return float64(t.Runs) * math.Sqrt(max(t.cost(), 0.02)) }

// hunt shares the time among tests. Safe for concurrent use.
type hunt struct {
	dir   string
	tests []test

	mu             sync.Mutex
	tallies        map[string]tally
	running        map[test]int // beside itself only if there is no other: it may need a port
	runs, failures int          // since it was made
}

func newHunt(dir string, tests []test) (*hunt, error) {
	h := &hunt{dir: dir, tests: tests, tallies: map[string]tally{}, running: map[test]int{}}
	text, err := os.ReadFile(filepath.Join(dir, "tally.json"))
	if errors.Is(err, fs.ErrNotExist) {
		return h, nil
	}
	if err != nil {
		return nil, err
	}
	return h, json.Unmarshal(text, &h.tallies)
}

// next returns the test whose turn it is, and how many runs are worth a process.
func (h *hunt) next() (t test, count int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t = slices.MinFunc(h.tests, func(a, b test) int {
		return cmp.Or(cmp.Compare(h.running[a], h.running[b]), cmp.Compare(h.tallies[a.String()].served(), h.tallies[b.String()].served()))
	})
	h.running[t]++
	if was := h.tallies[t.String()]; was.Runs > 0 {
		return t, 1 + int(0.3/max(was.cost(), 0.01))
	}
	return t, 1
}

// try runs one process. That its test fails is no error.
func (h *hunt) try(ctx context.Context) error {
	t, count := h.next()
	oneOf := func(values ...string) string { return values[rand.IntN(len(values))] }
	env := []string{
		"SHAKE_YIELD=" + oneOf("5", "20", "20", "200"), "SHAKE_EXTREMES=" + oneOf("0", "30", "60"),
		"SHAKE_LINKS=" + oneOf("0", fmt.Sprint(rand.Uint64())),
		// On one processor who stands back is overtaken, and virtual time costs half.
		"GOMAXPROCS=1", "GOGC=400", "GORACE=atexit_sleep_ms=0",
	}
	cmd := exec.CommandContext(ctx, t.binary, "-test.run=^"+t.name+"$", fmt.Sprint("-test.count=", count),
		fmt.Sprint("-test.short=", *race), "-test.timeout=2m")
	cmd.Dir = t.source
	cmd.Env = append(os.Environ(), env...)
	cmd.WaitDelay = time.Second
	begun := time.Now()
	said, err := cmd.CombinedOutput()
	switch {
	case ctx.Err() != nil:
		return nil
	case cmd.ProcessState == nil:
		return err
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.running[t]--
	now := h.tallies[t.String()]
	now.Runs += count
	now.Seconds += time.Since(begun).Seconds()
	h.runs += count
	if err != nil {
		now.Failures++
		h.failures++
		path := filepath.Join(h.dir, "failed", fmt.Sprintf("%s.%d", filepath.Base(t.String()), now.Runs))
		if err := os.WriteFile(path, fmt.Appendf(nil, "cd %s && %s %v\n%s", t.source, strings.Join(env, " "), cmd, said), 0o644); err != nil {
			return err
		}
		fmt.Println("failed:", path)
	}
	h.tallies[t.String()] = now
	return writeJSON(filepath.Join(h.dir, "tally.json"), h.tallies)
}
