//go:build integration

package cli

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	addr, dir := strings.TrimPrefix(startLone(t).url, "http://"), t.TempDir()
	run := func(command string, want int, output string) {
		t.Helper()
		args := strings.Fields(command)
		for i, arg := range args {
			if strings.HasSuffix(arg, ".bak") {
				args[i] = filepath.Join(dir, arg)
			}
		}
		code, out, errs := runHere(t.Context(), nil, append([]string{args[0], "-http", addr}, args[1:]...)...)
		require.Regexp(t, output, errs+out, command)
		require.Equal(t, want, code, command)
	}
	run("create -topic t -partitions 1", 0, "created")
	run("put -topic t -key a -value 1", 0, "at offset 0")
	run("backup", 2, "-out")
	run("backup -out full.bak -topics nope", 1, "nope")
	run("backup -out full.bak", 0, `received .* MB/s\nwrote 1 topic to`)
	run("backup -out full.bak", 1, "exists")
	run("put -topic t -key b -value 2", 0, "at offset 1")
	run("trim -topic t -partition 0 -before 1", 0, "")
	run("backup -out more.bak -since full.bak", 0, "wrote 1 topic")
	run("put -topic t -key c -value 3", 0, "at offset 2")
	run("trim -topic t -partition 0 -before 3", 0, "")
	run("backup -out gap.bak -since more.bak", 1, `gap in a partition: offsets \[2, 3\) of t/0`)
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	require.Len(t, files, 2, "a failed backup leaves no file")

	run("restore", 2, "files")
	run("restore more.bak full.bak", 1, "does not continue")
	run("restore more.bak", 1, "is an increment")
	run("restore full.bak", 1, "exists")
	run("restore -rename t full.bak", 1, "OLD=NEW")
	run("restore -rename t=u -replicas 1 -no-groups -no-queues -no-attachments full.bak more.bak", 0, `sent .*\(100%\).*\nrestored 1 topic as of .*: u\n`)
	run("consume -topic u", 0, `^2\n$`)
	run("put -topic u -key d -value 4", 0, "at offset 2")
}

func TestRestoreSaysThatItMovedAGroup(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	whole := filepath.Join(t.TempDir(), "whole")
	trimmed := filepath.Join(t.TempDir(), "trimmed")
	o.out("create -topic t -partitions 1")
	o.fill(0, "a b c "+noise(100_000))
	o.out("group reset -group g -topic t -to 1")
	mustRun(t, "", "backup", "-out", whole, "-http", o.url)
	o.out("trim -topic t -partition 0 -before 3")
	mustRun(t, "", "backup", "-out", trimmed, "-http", o.url)

	restore := func(file, addr string) (out, errs string) {
		o.out("delete -topic t")
		code, out, errs := runHere(t.Context(), nil, "restore", "-json", "-http", addr, file)
		require.Zero(t, code, errs)
		return out, errs
	}

	out, errs := restore(whole, o.url)
	require.JSONEq(t, `{"topics":["t"]}`, out)
	require.NotContains(t, errs, "moved")

	proxy := startProxy(t, o.url)
	proxy.set(40_000, nil)
	for _, addr := range []string{o.url, proxy.addr} {
		out, errs = restore(trimmed, addr)
		require.JSONEq(t, `{"topics":["t"],"skipped":2}`, out)
		require.Contains(t, errs, "consumer groups were moved past 2 unread records")
		require.Equal(t, addr == proxy.addr, strings.Contains(errs, "sending pieces"))
	}
}

func TestAChainLosesNoTopicInSilence(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	full := filepath.Join(t.TempDir(), "full")
	more := filepath.Join(t.TempDir(), "more")
	o.out("create -topic t")
	o.out("create -topic old")
	o.fill(0, noise(100_000))
	o.out("backup -out '" + full + "'")

	increment := "backup -topics t -since '" + full + "' -out '" + more + "'"
	o.fails(increment, `"old"`)
	require.NoFileExists(t, more)

	o.out("delete -topic old")
	o.out(increment)

	proxy := startProxy(t, o.url)
	proxy.set(40_000, nil)
	for _, addr := range []string{o.url, proxy.addr} {
		o.out("delete -topic t")
		code, out, errs := runHere(t.Context(), nil, "restore", "-json", "-http", addr, full, more)
		require.Zero(t, code, errs)
		require.JSONEq(t, `{"topics":["t"],"left_out":["old"]}`, out)
		require.Contains(t, errs, "left out because the last backup lacks them: old\n")
	}
}

func TestACopyOfAStoreNamesItsFlag(t *testing.T) {
	t.Parallel()
	lone := startLone(t)
	ctx := t.Context()
	_, err := lone.node.Internals().Await(ctx, "test", since.StoreRecords)
	require.NoError(t, err)
	_, err = lone.node.CreateTopic(ctx, "events", stele.TopicConfig{})
	require.NoError(t, err)
	store, err := kv.Open(ctx, lone.node, "shop", kv.Config{})
	require.NoError(t, err)
	_, err = store.Commit(ctx, kv.Schedule(schedule.Item{Topic: "events", After: time.Hour}))
	require.NoError(t, err)

	file := filepath.Join(t.TempDir(), "full")
	mustRun(t, "", "backup", "-out", file, "-http", lone.url)
	dir := t.TempDir()
	archiver, err := archive.Start(ctx, lone.node, archive.Dir(dir), archive.Config{})
	require.NoError(t, err)
	defer archiver.Close()
	require.NoError(t, archive.Sync(ctx, lone.node))

	for name, c := range map[string]struct{ command, files []string }{
		"from-file":    {[]string{"restore"}, []string{file}},
		"from-archive": {[]string{"archive", "restore", "-store", dir}, nil},
	} {
		args := append(c.command, "-http", lone.url, "-topics", store.Topic(), "-rename", store.Topic()+"=_stele.kv."+name)
		code, _, errs := runHere(ctx, nil, slices.Concat(args, c.files)...)
		require.Equal(t, 1, code, errs)
		require.Contains(t, errs, "(-no-scheduled)")
		require.NotContains(t, errs, "RestoreConfig")

		code, _, errs = runHere(ctx, nil, slices.Concat(args, []string{"-no-scheduled"}, c.files)...)
		require.Zero(t, code, errs)
		copied, err := kv.Open(ctx, lone.node, name, kv.Config{})
		require.NoError(t, err)
		status, err := copied.Scheduler().Status(ctx)
		require.NoError(t, err)
		require.Zero(t, status)
	}
}
