package main

import (
	"cmp"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

//go:embed goals.plan
var goalsPlan string

// A part is a named sequence of runs.
type part struct {
	name string
	jobs []job
}

// A job is a process that has not run yet.
type job struct {
	cell    result.Cell
	then    []result.Cell // run after cell, on the same cluster
	timeout time.Duration
	retries int
}

func (j job) cells() []result.Cell { return append([]result.Cell{j.cell}, j.then...) }

// planFor returns the parts that the command line selects. o is the parsed form of args.
func planFor(o options, args []string) (_ []part, err error) {
	if o.plan == "" && o.preset == "" {
		jobs, err := o.jobs()
		return []part{{o.cell.Mode, jobs}}, err
	}

	text := goalsPlan
	overrides := args
	if o.plan != "" {
		file, err := os.ReadFile(o.plan)
		if err != nil {
			return nil, err
		}
		text = string(file)
		overrides = nil
	}

	if o.preset != "" && o.preset != "all" {
		if text, err = selectParts(text, strings.Split(o.preset, ",")); err != nil {
			return nil, err
		}
	}
	return parsePlan(text, o, overrides)
}

func (o options) jobs() ([]job, error) {
	cells, err := o.cells()
	var jobs []job
	for _, c := range cells {
		jobs = append(jobs, job{cell: c, timeout: o.timeout, retries: o.retries})
	}
	return jobs, err
}

// parsePlan parses lines of flags, "[name]" lines that begin a part, and "#" comments.
// Each line's flags are applied to base, followed by overrides. The cells of a part
// alternate, so that a slow period of the machine affects them alike.
func parsePlan(text string, base options, overrides []string) ([]part, error) {
	parts := []part{{name: "plan"}}
	for line := range strings.Lines(text) {
		switch line = strings.TrimSpace(line); {
		case line == "" || line[0] == '#':
		case line[0] == '[':
			parts = append(parts, part{name: strings.Trim(line, "[]")})
		default:
			o, err := base.with(append(strings.Fields(line), overrides...))
			if err == nil {
				err = parts[len(parts)-1].add(o)
			}
			if err != nil {
				return nil, fmt.Errorf("plan line %q: %w", line, err)
			}
		}
	}
	for _, p := range parts {
		slices.SortStableFunc(p.jobs, func(a, b job) int { return cmp.Compare(a.cell.Rep, b.cell.Rep) })
	}
	return slices.DeleteFunc(parts, func(p part) bool { return len(p.jobs) == 0 }), nil
}

// add appends the runs of a line of a plan.
func (p *part) add(o options) error {
	jobs, err := o.jobs()
	if err != nil {
		return err
	}

	for _, j := range jobs {
		var previous *job
		for i := range p.jobs {
			if c := p.jobs[i].cell; c.Subject == j.cell.Subject && c.Rep == j.cell.Rep {
				previous = &p.jobs[i]
			}
		}

		switch {
		case !o.continues || previous == nil:
			p.jobs = append(p.jobs, j)
		case !slices.Contains([]string{"put", "get"}, j.cell.Mode) || setupOf(previous.cell) != setupOf(j.cell):
			return errors.New("-continue wants -mode put or get, with the cluster and the keys of the previous line")
		default:
			previous.then = append(previous.then, j.cell)
			previous.timeout += j.timeout
		}
	}
	return nil
}

// setupOf returns a cell without the parameters that can change while its cluster runs.
func setupOf(c result.Cell) result.Cell {
	c.Mode = ""
	c.Inflight = 0
	c.Sync = false
	c.Writes = 0
	c.Warmup = 0
	c.Duration = 0
	return c
}

// selectParts returns the text of some parts of a plan, in the order given.
func selectParts(plan string, wanted []string) (text string, err error) {
	byName := map[string]string{}
	for _, section := range strings.Split(plan, "\n[")[1:] {
		name, _, _ := strings.Cut(section, "]")
		byName[name] = "\n[" + section
	}
	for _, name := range wanted {
		if byName[name] == "" {
			return "", fmt.Errorf("-preset has %q, want all or any of %s", name, names(byName))
		}
		text += byName[name]
	}
	return text, nil
}

// estimate returns the approximate time of a part on a quiet machine, without retries.
func (p part) estimate() (total time.Duration) {
	probed := map[diskProbe]bool{}
	for _, j := range p.jobs {
		c := j.cell
		if probe := (diskProbe{c.DiskLimit, c.Rep}); !probed[probe] {
			probed[probe] = true
			total += time.Duration(2+2*min(c.DiskLimit, 1)) * time.Second
		}
		total += 2*time.Second + time.Duration(c.Partitions)*time.Millisecond // startup and cleanup
		if c.Subject == "stele" {
			total += 3 * time.Second // until its cluster has formed
		}
		total += time.Duration(c.Keys) * 60 * time.Microsecond // to fill a store
		fill := time.Duration(c.LoadBytes/mib) * 15 * time.Millisecond
		switch c.Mode {
		case "consume", "restart", "mirror":
			total += fill + time.Second
		case "coldread":
			total += fill + c.Warmup
		case "group", "queue", "seek":
			total += fill + c.Warmup + c.Duration
		case "dedup", "flood":
			total += c.Warmup + 2*c.Duration
		case "failover", "idle-failover", "handover":
			total += c.Warmup + time.Second
		default:
			total += c.Warmup + c.Duration
		}

		for _, next := range j.then {
			total += next.Warmup + next.Duration
		}
	}
	return total.Round(time.Second)
}
