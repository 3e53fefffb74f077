// Shake runs tests over and over under bad luck, to find those that need good luck.
//
//	go run ./internal/suite/shake -dir shaken -for 10m . ./topic
//	go run ./internal/suite/shake -dir shaken -for 1m -run TestRecreate .
//
// The seed of a test in virtual time fixes its faults. It does not fix the order of
// goroutines, nor raft's election timeouts, and what goes wrong by those once in a
// thousand runs is not found by repeating. So the tests are built with a few lines
// replaced, most of the standard library (go build -overlay; no source is touched):
//
//	SHAKE_YIELD=n     at one in n operations on a mutex or a channel the goroutine
//	                  stands back while the others go on
//	SHAKE_EXTREMES=p  p percent of the election timeouts are the shortest or the
//	                  longest there is: votes split, and elections come early or late
//	SHAKE_LINKS=seed  each link of the memory network is as fast or as slow as it
//	                  may be, for a while; 0: not
//
// All are drawn for each process. Nothing happens that could not happen without them:
// a failure is a defect, of the product or of the test. Its output is kept in
// DIR/failed, under the command that made it; that command repeats the odds, not the
// run. DIR/tally.json counts runs and failures, and a later call goes on from there.
//
// The exit status is 1 if a test failed, or could not be built.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"
)

var (
	dir     = flag.String("dir", "", "directory for the binaries, the tally and the output of failures; required")
	period  = flag.Duration("for", 10*time.Minute, "how long tests are started, once they are built")
	match   = flag.String("run", "^Test", "regular expression of the tests to run")
	workers = flag.Int("p", runtime.NumCPU(), "processes at once")
	race    = flag.Bool("race", false, "build with the race detector, and run with -short")
)

func main() {
	flag.Parse()
	if err := shake(flag.Args()); err != nil {
		fmt.Fprintln(os.Stderr, "shake:", err)
		os.Exit(1)
	}
}

func shake(packages []string) error {
	if *dir == "" || *workers < 1 {
		return fmt.Errorf("-dir %q -p %d: want a directory, and 1 process or more", *dir, *workers)
	}
	out, err := filepath.Abs(*dir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(out, "failed"), 0o755); err != nil {
		return err
	}

	tests, err := build(out, packages)
	if err != nil {
		return err
	}
	h, err := newHunt(out, tests)
	if err != nil {
		return err
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	until := time.Now().Add(*period)
	var running sync.WaitGroup
	errs := make([]error, *workers)
	for i := range errs {
		running.Go(func() {
			for errs[i] == nil && ctx.Err() == nil && time.Now().Before(until) {
				errs[i] = h.try(ctx)
			}
		})
	}
	running.Wait()

	fmt.Printf("%d runs of %d tests\n", h.runs, len(tests))
	if h.failures > 0 {
		errs = append(errs, fmt.Errorf("%d failed", h.failures))
	}
	return errors.Join(errs...)
}

// build makes a binary for each of the packages that has tests, and lists the tests.
func build(out string, packages []string) (tests []test, err error) {
	goroot, err := output("go", "env", "GOROOT")
	if err != nil {
		return nil, err
	}
	module, err := output("go", "list", "-m", "-f", "{{.Dir}}")
	if err != nil {
		return nil, err
	}
	overlay, err := writeOverlay(goroot, module, out)
	if err != nil {
		return nil, err
	}

	const tags = "-tags=integration"
	const format = "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}"
	listed, err := output("go", append([]string{"list", tags, "-f", format}, packages...)...)
	if err != nil {
		return nil, err
	}

	for line := range strings.Lines(listed) {
		pkg, source, _ := strings.Cut(strings.TrimSpace(line), " ")
		binary := filepath.Join(out, flat(pkg)+".test")
		if _, err := output("go", "test", "-c", tags, "-vet=off", fmt.Sprint("-race=", *race), "-overlay", overlay, "-o", binary, pkg); err != nil {
			return nil, err
		}

		names, err := output(binary, "-test.list", *match)
		if err != nil {
			return nil, err
		}
		for _, name := range regexp.MustCompile(`(?m)^Test\w*$`).FindAllString(names, -1) {
			tests = append(tests, test{pkg: pkg, name: name, binary: binary, source: source})
		}
	}

	if len(tests) == 0 {
		return nil, fmt.Errorf("-run %q: no such test in %v", *match, packages)
	}
	return tests, nil
}

func output(name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.Stderr = os.Stderr
	text, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w", cmd, err)
	}
	return strings.TrimSpace(string(text)), nil
}
