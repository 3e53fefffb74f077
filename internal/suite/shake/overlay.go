package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// patches are what is changed for one build, in the standard library and (./) in this
// module. The text before must stand in its file exactly once; none: the file is new.
var patches = []struct{ file, before, after string }{
	{"runtime/shake.go", "", yield},
	{"runtime/proc.go", "const randomizeScheduler = raceenabled", "const randomizeScheduler = true"},
	{"runtime/chan.go", "\tchansend(c, elem, true, sys.GetCallerPC())\n", "\tchansend(c, elem, true, sys.GetCallerPC()); Shake()\n"},
	{"runtime/chan.go", "\tchanrecv(c, elem, true)\n", "\tchanrecv(c, elem, true); Shake()\n"},
	{"runtime/chan.go", "\treturn chansend(c, elem, false, sys.GetCallerPC())\n",
		"\tselected = chansend(c, elem, false, sys.GetCallerPC()); Shake(); return\n"},
	{"runtime/chan.go", "\t\tgoready(gp, 3)\n\t}\n", "\t\tgoready(gp, 3)\n\t}; Shake()\n"}, // the end of close
	{"runtime/select.go", "nsends, nrecvs int, block bool) (int, bool) {\n", "nsends, nrecvs int, block bool) (int, bool) { Shake()\n"},
	{"sync/mutex.go", "import (\n", "import (\"runtime\"\n"},
	{"sync/mutex.go", "\tm.mu.Lock()\n", "\truntime.Shake(); m.mu.Lock()\n"},
	{"sync/mutex.go", "\tm.mu.Unlock()\n", "\tm.mu.Unlock(); runtime.Shake()\n"},
	{"crypto/rand/util.go", "import (\n", "import (\"runtime\"\n"},
	{"crypto/rand/util.go", "\tif max.Sign() <= 0 {\n", extremes + "\tif max.Sign() <= 0 {\n"},
	{"./transport/shake.go", "", moods},
	{"./transport/network.go", "type simLink struct {\n", "type simLink struct { mood uint64\n"},
	{"./transport/network.go", "return f.MinLatency + time.Duration(", "f = l.shake(f); return f.MinLatency + time.Duration("},
}

// yield has a goroutine stand back, as when the system takes its processor away: for
// one turn of the others, or for up to 128.
const yield = `package runtime

import "internal/strconv"

var shakeYield, shakeExtremes int

func init() {
	shakeYield, _ = strconv.Atoi(gogetenv("SHAKE_YIELD"))
	shakeExtremes, _ = strconv.Atoi(gogetenv("SHAKE_EXTREMES"))
}

func Shake() {
	if shakeYield <= 0 || cheaprandn(uint32(shakeYield)) != 0 {
		return
	}
	if gp := getg(); gp == gp.m.curg && gp.m.p != 0 && canPreemptM(gp.m) && !isSystemGoroutine(gp, false) {
		for n := 1 << cheaprandn(8); n > 0; n-- {
			Gosched()
			if sched.runq.empty() && runqempty(gp.m.p.ptr()) {
				return
			}
		}
	}
}

func ShakeExtreme() (end int64, ok bool) {
	return int64(cheaprandn(2)), getg().bubble != nil && int(cheaprandn(100)) < shakeExtremes
}
`

// extremes is for the election timeouts, which raft draws with crypto/rand.Int. Outside
// of bubbles the draws stay: there tests seed them.
const extremes = `	if end, ok := runtime.ShakeExtreme(); ok && max.Sign() > 0 && max.IsInt64() {
		return big.NewInt(end * (max.Int64() - 1)), nil
	}
`

// moods has a link of the memory network keep to one end of its latencies for some
// hundred deliveries. They still follow from the seed, within one process.
const moods = `package transport

import (
	"os"
	"strconv"
)

var shakeLinks, _ = strconv.ParseUint(os.Getenv("SHAKE_LINKS"), 10, 64)

func (l *simLink) shake(f Faults) Faults {
	if shakeLinks == 0 {
		return f
	}
	if l.mood == 0 || l.rng.IntN(200) == 0 {
		l.mood = 1 + (l.rng.Uint64()^shakeLinks)%5
	}
	if narrow := (f.MaxLatency - f.MinLatency) / 32; l.mood > 2 {
		f.MaxLatency = f.MinLatency + narrow
	} else {
		f.MinLatency = f.MaxLatency - narrow
	}
	return f
}
`

// writeOverlay writes the changed files into dir. All three are absolute. It
// returns the argument for go build -overlay.
func writeOverlay(goroot, module, dir string) (string, error) {
	source := func(file string) string {
		if strings.HasPrefix(file, "./") {
			return filepath.Join(module, file)
		}
		return filepath.Join(goroot, "src", file)
	}

	texts := map[string]string{}
	for _, p := range patches {
		if _, read := texts[p.file]; !read && p.before != "" {
			text, err := os.ReadFile(source(p.file))
			if err != nil {
				return "", err
			}
			texts[p.file] = string(text)
		}
		if n := strings.Count(texts[p.file], p.before); n != 1 {
			return "", fmt.Errorf("%s has %q %d times, want once: the patches are for Go 1.26", p.file, p.before, n)
		}
		texts[p.file] = strings.Replace(texts[p.file], p.before, p.after, 1)
	}

	replace := map[string]string{}
	for file, text := range texts {
		changed := filepath.Join(dir, flat(strings.TrimPrefix(file, "./"))+".txt")
		if err := os.WriteFile(changed, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[source(file)] = changed
	}

	path := filepath.Join(dir, "overlay.json")
	return path, writeJSON(path, map[string]any{"Replace": replace})
}

// flat makes the name of a file of a path.
func flat(path string) string { return strings.ReplaceAll(path, "/", "_") }

// writeJSON replaces a file as a whole: the program may be ended at any time.
func writeJSON(path string, v any) error {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(path+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}
