package membudget

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
)

// A Limit is the memory that a process may use. The zero value is no limit.
type Limit struct {
	Bytes  int64
	Source string // "GOMEMLIMIT", or the cgroup's file
}

// ProcessLimit returns the lower of the Go runtime's memory limit and that of the process's
// cgroup. It changes neither.
func ProcessLimit() Limit {
	return cgroupLimit(os.DirFS("/")).lower(debug.SetMemoryLimit(-1), "GOMEMLIMIT")
}

// Budget returns a percentage of l within the range of budgets, or Default if l is no limit.
func (l Limit) Budget(percent int) int64 {
	if l.Bytes == 0 {
		return Default
	}
	// A 32-bit process has no address space for a budget above 1 GiB.
	return min(max(l.Bytes*int64(percent)/100, Min), Max, math.MaxInt/2+1)
}

// lower returns the lower of two limits. The runtime and cgroup v1 report the absence of a limit
// as a number near the largest.
func (l Limit) lower(bytes int64, source string) Limit {
	if bytes <= 0 || bytes > math.MaxInt64/100 || (l.Bytes != 0 && l.Bytes <= bytes) {
		return l
	}
	return Limit{bytes, source}
}

// cgroupLimit returns the lowest memory limit of the process's cgroup and its ancestors. A file
// that cannot be read sets none. That also serves a container without a cgroup namespace, which
// sees the host's path for its cgroup but has that cgroup mounted as the root.
func cgroupLimit(root fs.FS) (l Limit) {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount := "sys/fs/cgroup"
		files := []string{"memory.max", "memory.high"}
		if controllers == "memory" { // version 1
			mount = "sys/fs/cgroup/memory"
			files = []string{"memory.limit_in_bytes"}
		} else if controllers != "" {
			continue
		}
		for dir := path.Join(mount, path.Clean("/"+group)); len(dir) >= len(mount); dir = path.Dir(dir) {
			for _, file := range files {
				text, _ := fs.ReadFile(root, path.Join(dir, file))
				if bytes, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
					l = l.lower(bytes, path.Join("/", dir, file))
				}
			}

			if controllers == "memory" {
				stat := path.Join(dir, "memory.stat")
				l = l.lower(hierarchicalLimit(root, stat), path.Join("/", stat))
			}
		}
	}
	return l
}

// hierarchicalLimit returns the limit in a memory.stat file of cgroup version 1, or 0. It includes the
// ancestors that a container cannot see, such as the cgroup of an ECS task.
func hierarchicalLimit(root fs.FS, file string) int64 {
	text, _ := fs.ReadFile(root, file)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, "hierarchical_memory_limit "); ok {
			bytes, _ := strconv.ParseInt(strings.TrimSpace(value), 10, 64) // lower ignores the result of a failure
			return bytes
		}
	}
	return 0
}
