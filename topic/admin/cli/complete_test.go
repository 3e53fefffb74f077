//go:build integration

package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/topic/kv"
)

func TestPutAndDeleteAKey(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	o.fails("kv put -store s -key k -value v", "no key-value store s")
	store, err := kv.Open(t.Context(), o.node, "s", kv.Config{})
	require.NoError(t, err)
	get := func(key string) kv.Entry {
		e, _ := store.Get(t.Context(), key)
		return e
	}
	require.Regexp(t, `^stored at revision \d+\n$`, o.out("kv put -store s -key user/1 -value 'a b' -ttl 1h"))
	require.WithinDuration(t, time.Now().Add(time.Hour), get("user/1").Expires, time.Minute)
	o.out("kv put -store s -key user/1 -value 'a b'")
	require.Zero(t, get("user/1").Expires)
	o.out("kv put -store s -key user/10 -value ''")
	require.NotZero(t, get("user/10").Revision)
	binary := strings.Repeat("\xff\x00", kv.MaxValueSize/2)
	mustRun(t, binary, "kv", "put", "-store", "s", "-key", "file", "-stdin", "-http", o.url)
	require.True(t, binary == string(get("file").Value))
	code, _, errs := o.run(strings.NewReader(binary+"x"), "kv put -store s -key file -stdin")
	require.Equal(t, cmdline.ExitFailed, code, errs)

	o.fails("kv put -store s -key user/1 -value x -if-revision 0 -json", `"code":"revision_conflict"`)
	o.fails("kv delete -store s -key user/1 -if-revision 999 -json", `"code":"revision_conflict"`)
	for _, command := range []string{"kv put -store s -key user/1 -value new", "kv delete -store s -key user/1", "kv delete -store s -prefix user/"} {
		undo := o.effect(command).Undo
		require.NotEqual(t, "a b", string(get("user/1").Value), command)
		for _, step := range undo {
			o.out(step)
		}
		require.Equal(t, "a b", string(get("user/1").Value), command)
	}
	require.Equal(t, "keys deleted: 1\n", o.out("kv delete -store s -key user/1"))
	require.Equal(t, "keys deleted: 0\n", o.out("kv delete -store s -key user/1"))
	require.NotZero(t, get("user/10").Revision, "a key is no prefix")

	for _, wrong := range []string{"delete -store s", "delete -store s -key a -prefix a", "delete -store s -key ''", "put -store s -key k", "put -store s -value v"} {
		code, _, errs := o.run(nil, "kv "+wrong)
		require.Equal(t, cmdline.ExitUsage, code, "%s: %s", wrong, errs)
	}
}

func TestFromAsPeopleWriteIt(t *testing.T) {
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	mustRun(t, "a\nb\nc\n", "produce", "-topic", "t", "-http", o.url)
	for from, want := range map[string]string{"'1h ago'": "a\nb\nc\n", "-2": "b\nc\n", "-9": "a\nb\nc\n"} {
		require.Equal(t, want, o.out("consume -topic t -from "+from))
		require.Equal(t, len(want)/2+1, strings.Count(o.out("records -topic t -from "+from), "\n"), from)
	}
	require.Regexp(t, ` c\n.* b\n.*-cursor`, o.out("records -topic t -newest -n 2"))

	const note = "was taken for an offset; if it is a Unix time, write 2023-11-14T22:13:20Z"
	for _, unix := range []string{"1700000000", "1700000000000"} {
		code, out, errs := o.run(nil, "records -topic t -from "+unix)
		require.Zero(t, code)
		require.Equal(t, 1, strings.Count(out, "\n"), "the output stays a table")
		require.Contains(t, errs, note)
		o.fails("consume -topic t -from "+unix, note)
		o.fails("group reset -group g -topic t -to "+unix, note)
	}
	_, _, errs := o.run(nil, "records -topic t -from 99")
	require.Empty(t, errs)
}

func TestVersion(t *testing.T) {
	require.Regexp(t, `^Stele \S+, up to cluster version \d+, built with go`, mustRun(t, "", "--version"))
	require.Contains(t, mustRun(t, "", "version", "-json"), `"cluster_version":`)
	require.Equal(t, "v1.2.3", moduleVersion(&debug.BuildInfo{Main: debug.Module{Path: module, Version: "v1.2.3"}}))
	require.Equal(t, "v1.2.3", moduleVersion(&debug.BuildInfo{Main: debug.Module{Path: "shop", Version: "v9.0.0"}, Deps: []*debug.Module{{Path: module, Version: "v1.2.3"}}}))
}

func TestCompletion(t *testing.T) {
	longtest.SkipSlow(t)
	platform.NeedUnix(t, "its shells")
	// Each prints what the shell offers for the last of the words in LINE.
	for shell, ask := range map[string]string{
		"bash": `source "$SCRIPT"; COMP_WORDS=($LINE); [[ $LINE != *" " ]] || COMP_WORDS+=(""); COMP_CWORD=$((${#COMP_WORDS[@]}-1)); _cluster_complete; echo "${COMPREPLY[@]}"`,
		"zsh": `compdef() {}; _files() {}; compadd() { shift; print -r -- ${(M)@:#$PREFIX*} }; source "$SCRIPT"
			words=("${(@s: :)LINE}"); CURRENT=$#words; PREFIX=$words[-1]; _cluster_complete; true`,
		"fish": `source $SCRIPT; complete -C $LINE`,
	} {
		t.Run(shell, func(t *testing.T) {
			if _, err := exec.LookPath(shell); err != nil {
				t.Skip(err)
			}
			script, empty := filepath.Join(t.TempDir(), "script"), t.TempDir()
			require.NoError(t, os.WriteFile(script, []byte(mustRun(t, "", "completion", shell)), 0o600))
			for line, want := range map[string]string{
				"hea": "health", "queue pau": "pause", "queue rece": "receive", "queue pause -topic t -na": "-name", "kv delete -k": "-key", "groups -js": "-json",
				"recover end-hold -ep": "-epoch", "archive restore -poi": "-point", "node -stop-w": "-stop-wait", "records -topic ": "",
			} {
				sh := exec.Command(shell, "-c", ask)
				sh.Dir, sh.Env = empty, append(os.Environ(), "HOME="+filepath.Dir(script), "SCRIPT="+script, "LINE=cluster "+line)
				out, err := sh.CombinedOutput()
				require.NoError(t, err, "%s", out)
				require.Equal(t, want, strings.TrimSpace(string(out)), line)
			}
		})
	}
	for before, after := range completions(t.Context()) {
		if _, step, _ := strings.Cut(before, " "); step != "" {
			_, _, help := runHere(t.Context(), nil, append(strings.Fields(before), "-h")...)
			require.Equal(t, strings.Count(help, "\n  -"), len(after), before)
		}
	}
}
