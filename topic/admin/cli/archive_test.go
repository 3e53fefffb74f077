//go:build integration

package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

func TestArchiveCommands(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	dir := t.TempDir()
	lone := startLone(t)
	addr := strings.TrimPrefix(lone.url, "http://")
	run := func(command string, want int, output string) {
		t.Helper()
		args := strings.Fields(strings.NewReplacer("NODE", "-http "+addr, "STORE", "-store "+dir).Replace(command))
		code, out, errs := runHere(t.Context(), nil, args...)
		require.Regexp(t, output, errs+out, command)
		require.Equal(t, want, code, command)
	}
	run("archive status NODE", 0, "not archived")
	archiver, err := archive.Start(t.Context(), lone.node, archive.Dir(dir), archive.Config{})
	require.NoError(t, err)
	defer archiver.Close()
	run("create NODE -topic t -partitions 1", 0, "created")
	run("put NODE -topic t -key a -value 1", 0, "at offset 0")
	run("archive sync NODE", 0, "archived")
	run("put NODE -topic t -key b -value 2", 0, "at offset 1")
	run("archive sync NODE", 0, "archived")
	run("archive status NODE", 0, `archived up to .* in point \d of history`)

	run("archive points", 2, "-store is missing")
	run("archive points -store s3://key:secret@bucket", 1, `"s3://bucket".*cloudstore`)
	run("archive points STORE -n 1", 0, `^POINT .*\n\d .*\n$`)
	run("archive histories STORE -json", 0, `"first":\{"history":"2`)
	run("archive histories -store "+dir+"-mistyped", 1, "the store is empty")
	run("archive verify STORE", 0, `verified points 1 to \d`)
	run("archive read STORE -topic t", 0, `^1\n2\n$`)
	run("archive read STORE -topic t -point yesterday", 2, "latest")
	run("archive read STORE -topic t -point 2001-01-01T00:00:00Z", 1, "no such point before 2001")
	run("archive restore STORE NODE", 1, "exists")
	run("archive restore STORE NODE -rename t=u", 0, `\(100%\), .* 0.0 MB left\nrestored 1 topic as of .*: u\n`)
	run("consume NODE -topic u", 0, `^1\n2\n$`)

	_, page := lone.do(t, "GET", "/ui", "")
	require.Contains(t, page, "Age of the archive")
	_, page = lone.do(t, "GET", "/console/", "")
	require.Contains(t, page, "Archived up to")
	archiver.Close()
	run("archive disable NODE", 0, "disabled")
	run("archive sync NODE -json", 1, `"code":"archive_off"`)

	points, err := filepath.Glob(dir + "/*/points/*")
	require.NoError(t, err)
	require.NoError(t, os.Truncate(points[0], 20))
	run("archive verify STORE", 1, "corrupt")
	run("archive restore STORE NODE -point "+filepath.Base(filepath.Dir(filepath.Dir(points[0])))+"@latest -topics t -rename t=v", 1, "corrupt")
	run("consume NODE -topic v", 1, "not found|no such|does not exist")
}

func TestInitAndDeleteHistory(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	dir := t.TempDir()
	store, lost, lone := archive.Dir(dir), startLone(t), startLone(t)
	cluster := lone.node.Internals().Status().Cluster
	run := func(command string, want int, output string) {
		t.Helper()
		args := strings.Fields(strings.NewReplacer("NODE", "-http "+strings.TrimPrefix(lone.url, "http://"), "STORE", "-store "+dir).Replace(command))
		code, out, errs := runHere(t.Context(), nil, args...)
		require.Regexp(t, output, errs+out, command)
		require.Equal(t, want, code, command)
	}
	start := func(node *stele.Node) (_ *archive.Archiver, history string) {
		require.NoError(t, archive.RestoreAuto(t.Context(), node, store, backup.RestoreConfig{}))
		archiver, err := archive.Start(t.Context(), node, store, archive.Config{})
		require.NoError(t, err)
		t.Cleanup(archiver.Close)
		_, err = node.EnsureTopic(t.Context(), "t", stele.TopicConfig{})
		require.NoError(t, err)
		require.NoError(t, archive.Sync(t.Context(), node))
		status, err := archive.Describe(t.Context(), node)
		require.NoError(t, err)
		return archiver, status.History
	}
	run("archive init STORE", 2, "-cluster is missing")
	run("archive init STORE/unmounted -cluster "+cluster, 1, "mount the directory")
	run("archive init STORE -cluster "+cluster, 0, "labeled for cluster "+cluster)
	run("archive init STORE -cluster "+cluster+" -json", 0, `"done"`)
	run("archive init STORE -cluster other", 1, "it is for cluster")

	archiver, old := start(lost.node)
	archiver.Close()
	require.NoError(t, archive.RestoreOnce(t.Context(), lone.node, store, archive.Query{}, backup.RestoreConfig{})) // RestoreAuto takes 25 s
	_, own := start(lone.node)

	require.ErrorIs(t, archive.RestoreAuto(t.Context(), lost.node, store, backup.RestoreConfig{}), archive.ErrReplaced)
	reinstate := "archive reinstate -http " + strings.TrimPrefix(lost.url, "http://") + " -discard "
	run(reinstate+old, 1, own+", the history that has replaced")
	run(reinstate+own+" -dry-run", 0, "without what history "+own)
	run(reinstate+own, 0, "reinstated the cluster")
	run(reinstate+own, 0, "changed nothing")
	require.NoError(t, archive.RestoreAuto(t.Context(), lost.node, store, backup.RestoreConfig{}))

	run("archive histories STORE", 0, "(?m)^"+own+`( +\S+){3} *$`) // a script tells the current one by its four words
	run("archive histories STORE -clusters", 0, old+" .* "+own+" +"+cluster+"\n")
	run("archive delete NODE -history "+own, 1, "is this cluster's")
	run("archive delete NODE -history "+own+" -dry-run", 1, "is this cluster's")
	run("archive delete NODE -history "+old, 1, "only just been replaced")
	if longtest.Quick() {
		return
	}
	time.Sleep(2 * time.Minute)
	run("archive delete NODE -history "+old+" -dry-run", 0, "permanently deletes history "+old+"(?s).*points deleted: 1")
	require.DirExists(t, filepath.Join(dir, old))
	run("archive delete NODE -history "+old, 0, "deleted history "+old)
	require.NoDirExists(t, filepath.Join(dir, old))
	run("archive delete NODE -history "+old, 1, "no history")
	run("archive verify STORE", 0, "^verified points 1 to . of history "+own+".*\n$")
}
