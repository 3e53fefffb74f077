//go:build integration

package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/metastore"
)

var rewrite = flag.Bool("rewrite", false, "record the output of the steps in testdata that have none")

// asProgram makes the test binary run as the program.
const asProgram = "CLUSTER_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
	}
	goleak.VerifyTestMain(m)
}

// play runs the steps of a file in testdata. A step is a line that starts with $ or >, and the
// lines that follow are its recorded output.
func play(t *testing.T, file string, do func(step string) string, check func(step, want, got string)) {
	path := filepath.Join("testdata", file)
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	var recorded strings.Builder
	for _, m := range regexp.MustCompile(`(?m)^([$>].*)\n((?:[^$>\n].*\n|\n)*)`).FindAllStringSubmatch(string(text), -1) {
		step, want, got := m[1], m[2], do(m[1])
		if *rewrite && want == "" {
			want = got
		}
		check(step, want, got)
		recorded.WriteString(step + "\n" + want)
	}
	require.NotZero(t, recorded.Len())
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(recorded.String()), 0o644))
	}
}

// Every released flag keeps its name, its kind of value and its default.
func TestReleasedFlags(t *testing.T) {
	described := regexp.MustCompile(`(?m)^  (-\S+)( \S+)?((?:\t.*)?(?:\n    \t.*)*)`)
	play(t, "flags.txt", func(step string) (flags string) {
		var help strings.Builder
		require.Zero(t, run(t.Context(), append(strings.Fields(step)[1:], "-h"), nil, &help, &help), step)
		_, list, _ := strings.Cut(help.String(), "\nFlags of ")
		for _, m := range described.FindAllStringSubmatch(list, -1) {
			flags += m[1]
			if m[2] != "" {
				flags += " VALUE"
			}
			flags += regexp.MustCompile(` \(default ("[^"]*"|\d\S*)\)$`).FindString(m[3]) + "\n"
		}
		return flags
	}, func(step, want, got string) {
		assert.Subset(t, strings.Split(got, "\n"), strings.Split(want, "\n"), step)
	})
}

// varying matches what differs between runs.
var varying = regexp.MustCompile(`\b[0-9a-f]{32}\b|20\d\d-\d\d-\d\dT[\d:.]+(Z|[+-][\d:]+)|\b1\d{12}\b|[\d.]+ MB/s|in [\d.]+s: \d+ records/s|\d+s ago *|\(\d+ bytes\)`)

// effect matches what a destructive command adds on standard error.
var effect = regexp.MustCompile(`(?m)^effect: .*\n(  .*\n)*`)

// Every released command keeps its output and exit code, and every route its status and response.
// JSON objects may gain fields, and standard error an effect. In the recording, * stands for any text.
func TestReleasedBehavior(t *testing.T) {
	longtest.Skip(t) // real time: a process
	platform.NeedUnix(t, "signals")
	dir, addr, peer := t.TempDir(), freeport.Addr(t), freeport.Addr(t)
	program, err := os.Executable()
	require.NoError(t, err)
	node := exec.CommandContext(t.Context(), program, "node", "-name", "a", "-dir", filepath.Join(dir, "a"), "-peers", "a="+peer+"@"+addr)
	node.Env = append(os.Environ(), asProgram+"=1")
	require.NoError(t, node.Start())
	t.Cleanup(func() { _ = node.Wait() })
	require.Eventually(t, func() bool {
		return strings.Contains(request(addr, "GET /members"), fmt.Sprintf(`"version":%d`, metastore.NewestVersion)) &&
			strings.HasPrefix(request(addr, "GET /in-sync"), "200")
	}, time.Minute, 20*time.Millisecond)

	play(t, "session.txt", func(step string) (got string) {
		step = strings.NewReplacer("HTTP", addr, "DIR", dir, `\n`, "\n").Replace(step)
		switch {
		case step == "$ stop":
			require.NoError(t, node.Process.Signal(os.Interrupt))
			_ = node.Wait()
			got = fmt.Sprintf("exit %d\n", node.ProcessState.ExitCode())
		case step[0] == '>':
			got = request(addr, step[2:])
		default:
			line, input, _ := strings.Cut(step[2:], " < ")
			var out, errs strings.Builder
			code := run(t.Context(), strings.Fields(line), strings.NewReader(input), &out, &errs)
			stderr := effect.ReplaceAllString(errs.String(), "")
			got = out.String() + regexp.MustCompile(`(?m)^.`).ReplaceAllString(stderr, "stderr: $0") + fmt.Sprintf("exit %d\n", code)
		}
		return varying.ReplaceAllString(strings.NewReplacer(addr, "HTTP", peer, "PEER", dir, "DIR").Replace(got), "*")
	}, func(step, want, got string) {
		wanted, lines := strings.Split(want, "\n"), strings.Split(got, "\n")
		ok := len(wanted) == len(lines)
		for i := 0; ok && i < len(lines); i++ {
			ok = covers(decode(lines[i]), decode(wanted[i]))
		}
		assert.True(t, ok, "%s\nwant:\n%s\ngot:\n%s", step, want, got)
	})
}

// request sends "METHOD PATH [BODY]" and returns the response's status, type and body.
func request(addr, step string) string {
	method, rest, _ := strings.Cut(step, " ")
	path, body, _ := strings.Cut(rest, " ")
	r, err := http.NewRequest(method, "http://"+addr+path, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	r.Close = true
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body) // a short body fails the comparison
	kind, _, _ := strings.Cut(response.Header.Get("Content-Type"), ";")
	if path == "/metrics" || path == "/ui" || kind == "application/octet-stream" {
		text = nil
	}
	return strings.TrimSpace(fmt.Sprint(response.StatusCode, " ", kind)) + "\n" + string(text)
}

// decode returns the JSON value of a line, or else the line.
func decode(line string) (v any) {
	if json.Unmarshal([]byte(strings.ReplaceAll(line, `":*`, `":"*"`)), &v) != nil {
		return line
	}
	return v
}

// covers reports whether got has everything that want has.
func covers(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		fields, ok := got.(map[string]any)
		for name, v := range want {
			ok = ok && fields[name] != nil == (v != nil) && covers(fields[name], v)
		}
		return ok
	case []any:
		items, ok := got.([]any)
		ok = ok && len(items) == len(want)
		for i := 0; ok && i < len(want); i++ {
			ok = covers(items[i], want[i])
		}
		return ok
	case string:
		pattern := strings.ReplaceAll(regexp.QuoteMeta(want), `\*`, ".*")
		return regexp.MustCompile("(?s)^" + pattern + "$").MatchString(fmt.Sprint(got))
	}
	return got == want
}
