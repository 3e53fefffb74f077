//go:build integration

package cli

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/topic/admin/internal/inspect"
)

// inspectJSON inspects directories.
func inspectJSON(t *testing.T, dirs ...string) (code int, all inspect.Inspection) {
	t.Helper()
	code, out, _ := runHere(t.Context(), nil, append([]string{"inspect", "-json"}, dirs...)...)
	require.NoError(t, json.Unmarshal([]byte(out), &all))
	require.Equal(t, all.Damaged, code == cmdline.ExitFailed)
	require.Equal(t, all.Unread && !all.Damaged, code == exitUnread)
	return code, all
}

func TestInspect(t *testing.T) {
	t.Parallel()
	l := startLone(t)
	l.do(t, "POST", "/topics/t", `{"partitions": 1}`)
	line := strings.Repeat("x", 1000) + "\n"
	for i := range 30 { // of 10 kB each: the journal goes on in another file now and then, and checkpoints follow
		if i == 20 { // entries that hold no records, and close and open the partition
			require.Eventually(t, func() bool { // the cluster's version rises
				code, _ := l.do(t, "DELETE", "/topics/t?grace=1h", "")
				return code == 204
			}, time.Minute, 10*time.Millisecond)
			code, text := l.do(t, "POST", "/topics/t/undelete", "")
			require.Equal(t, 200, code, text)
		}
		_, text := l.do(t, "POST", "/topics/t/records", strings.Repeat(line, 10))
		require.Contains(t, text, "ok 10 0 ")
	}
	code, all := inspectJSON(t, l.dir)
	require.Equal(t, exitUnread, code)
	require.Empty(t, all.Directories[0].Damage)
	require.Contains(t, all.Directories[0].CannotRead[0], "the directory is in use: stop its node first")
	l.stopNode(t)

	code, all = inspectJSON(t, l.dir)
	require.Zero(t, code, all.Directories[0].Damage)
	require.Equal(t, "a", all.Directories[0].Identity.Name)
	require.Len(t, all.Directories[0].Groups, 2)
	require.Len(t, all.Directories[0].Tables, 2)
	require.NotEmpty(t, all.Directories[0].Journal)
	g := all.Directories[0].Groups[1]
	require.Equal(t, "t/0", g.Name())
	require.EqualValues(t, 300, g.Records)
	require.EqualValues(t, 300, g.HighWatermark)
	require.Positive(t, g.Proven, "no checkpoint was made")
	require.NotEqual(t, l.dir, g.Dir)

	segment, err := filepath.Glob(filepath.Join(l.dir, filepath.FromSlash(g.Dir), "*.seg"))
	require.NoError(t, err)
	for _, c := range []struct{ file, named string }{
		{"FORMAT", "FORMAT"},
		{"IDENTITY", "IDENTITY"},
		{filepath.Join("topics", "t@"+g.Incarnation, "INCARNATION"), "topics/t@" + g.Incarnation},
		{strings.TrimPrefix(segment[0], l.dir), filepath.Base(segment[0])},
	} {
		copied := filepath.Join(t.TempDir(), "copy")
		require.NoError(t, os.CopyFS(copied, os.DirFS(l.dir)))
		flip(t, filepath.Join(copied, c.file))
		before, err := os.ReadFile(filepath.Join(copied, c.file))
		require.NoError(t, err)
		code, out, errs := runHere(t.Context(), nil, "inspect", copied)
		require.Equal(t, cmdline.ExitFailed, code, c.file)
		require.Contains(t, out, "DAMAGED: ", c.file)
		require.Contains(t, out, c.named)
		require.Contains(t, errs, "places that are damaged: 1")
		after, err := os.ReadFile(filepath.Join(copied, c.file))
		require.NoError(t, err)
		require.True(t, bytes.Equal(before, after), "inspect changed %s", c.file)
	}
}

// flip changes one byte in the middle of a file's first 200.
func flip(t *testing.T, file string) {
	t.Helper()
	b, err := os.ReadFile(file)
	require.NoError(t, err)
	b[min(len(b)/2, 100)] ^= 1
	require.NoError(t, os.WriteFile(file, b, 0o600))
}

// checkpointedLone returns a stopped node with two partitions of three records, all covered by a
// checkpoint. Only then is a changed byte corruption. A node that stops during a journal write
// skips its last checkpoint, so this may take another attempt.
func checkpointedLone(t *testing.T) *lone {
	for range 10 {
		l := startLone(t)
		l.do(t, "POST", "/topics/t", `{"partitions": 2}`)
		for _, partition := range []string{"0", "1"} {
			_, text := l.do(t, "POST", "/topics/t/records?partition="+partition, "a\nb\nc\n")
			require.Contains(t, text, "ok 3 ")
		}
		l.stopNode(t)
		_, all := inspectJSON(t, l.dir)
		if groups := all.Directories[0].Groups; groups[1].Proven == 3 && groups[2].Proven == 3 {
			return l
		}
	}
	t.Fatal("no node wrote a checkpoint when it stopped")
	return nil
}

// The last line says how many partitions are equal, and what became of the rest.
func TestSummary(t *testing.T) {
	t.Parallel()
	l := checkpointedLone(t)
	copied := filepath.Join(t.TempDir(), "copy")
	require.NoError(t, os.CopyFS(copied, os.DirFS(l.dir)))
	out := mustRun(t, "", "inspect", l.dir, copied)
	require.Contains(t, out, "\n2 of 2 partitions are equal on all replicas given, each as far as it goes\n")

	code, out, errs := runHere(t.Context(), nil, "inspect", l.dir, filepath.Join(copied, "nothing"))
	require.Equal(t, exitUnread, code)
	require.Contains(t, errs, "cluster inspect: places that cannot be read: 1\n")
	require.Contains(t, out, "  cannot read: open ")
	require.Contains(t, out, "t/0: not compared: fewer than two replicas; ")
	require.Contains(t, out, "\n0 of 2 partitions are equal on all replicas given, each as far as it goes; not compared: 2\n")

	_, all := inspectJSON(t, copied)
	segments, err := filepath.Glob(filepath.Join(copied, filepath.FromSlash(all.Directories[0].Groups[1].Dir), "*.seg"))
	require.NoError(t, err)
	flip(t, segments[0])
	code, out, errs = runHere(t.Context(), nil, "inspect", l.dir, copied)
	require.Equal(t, cmdline.ExitFailed, code)
	require.Contains(t, errs, "places that are damaged: 1; partitions that differ: 0\n")
	require.Contains(t, out, "t/0: compared only up to 0 of 3, as "+copied+" cannot be read further\n")
	require.Contains(t, out, "\n1 of 2 partitions are equal on all replicas given, each as far as it goes; compared only in part: 1\n")
}
