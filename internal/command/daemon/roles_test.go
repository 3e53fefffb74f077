//go:build integration

package daemon

import (
	"context"
	"flag"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
)

func write(t *testing.T, path, text string) string {
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func parse(n *Flags, args ...string) error {
	f := flag.NewFlagSet("", flag.ContinueOnError)
	n.Peers = LocalPeers
	finish := n.Define(f)
	if err := f.Parse(append(args, "-name", "a")); err != nil {
		return err
	}
	return finish()
}

func TestRulesFileIsReloaded(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		path := write(t, filepath.Join(t.TempDir(), "rules"), "w,banned a read")
		n := &Flags{Config: stele.Config{Authorize: func(_ context.Context, a auth.Access) bool { return a.User != "banned" }}}
		require.NoError(t, parse(n, "-rules-file", path))
		core, logs := observer.New(zap.ErrorLevel)
		n.rules.log = zap.New(core)
		reads := func(user, topic string) bool {
			time.Sleep(rereadRules)
			return n.Config.Authorize(t.Context(), auth.Access{User: user, Operation: auth.Read, Topic: topic})
		}
		require.True(t, reads("w", "a"))
		require.False(t, reads("banned", "a"), "the program's own function still counts")
		write(t, path, "# lines may end with CR alone\rw b read\r")
		require.False(t, reads("w", "a"))
		for _, text := range []string{"w a raed", ""} {
			write(t, path, text)
			require.True(t, reads("w", "b"))
			require.True(t, reads("w", "b"))
			require.ErrorContains(t, parse(new(Flags), "-rules-file", path), "-rules-file")
		}
		require.Equal(t, 2, logs.Len())
	})
}

func TestInvalidRulesAreAProblemUntilCorrected(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		path := write(t, filepath.Join(t.TempDir(), "rules"), "w a read")
		n, list := new(Flags), problem.NewList("a")
		require.NoError(t, parse(n, "-rules-file", path))
		go n.rules.watch(t.Context(), list)
		after := func(text string) []problem.Problem {
			synctest.Wait()
			write(t, path, text)
			time.Sleep(2 * rereadRules)
			return list.Own()
		}
		for text, detail := range map[string]string{"w a read\nhunter2": "line 2", "": "is empty"} {
			all := after(text)
			require.Len(t, all, 1)
			require.Contains(t, all[0].Detail, detail)
			require.NotContains(t, all[0].Detail, "hunter2")
			require.Empty(t, after("w b read"))
		}
	})
}

func TestTheNodeListsInvalidRules(t *testing.T) {
	path := write(t, filepath.Join(t.TempDir(), "rules"), "w a read")
	var parsed Flags
	require.NoError(t, parse(&parsed, "-rules-file", path))
	write(t, path, "w a raed")
	parsed.rules.read = time.Time{}
	n := &Flags{Config: stele.Config{Name: "a", Dir: t.TempDir()}, HTTP: "127.0.0.1:0", StopTimeout: time.Minute, rules: parsed.rules}
	d, err := Start(t.Context(), n, io.Discard, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Stop(nil)) }()
	require.Eventually(t, func() bool {
		all, err := d.Node.Problems(t.Context())
		return err == nil && slices.ContainsFunc(all, func(p stele.Problem) bool { return p.Code == "rules_invalid" && p.Subject.Node == "a" })
	}, time.Minute, 10*time.Millisecond)
}

func TestKeyringFile(t *testing.T) {
	a, b, c := strings.Repeat("a", 16), strings.Repeat("b", 16), strings.Repeat("c", 16)
	path := write(t, filepath.Join(t.TempDir(), "keyring"), "# the new one first\r\n@members "+a+"\r\n@members "+b+"\n\nmailer\t"+c)
	var n Flags
	require.NoError(t, parse(&n, "-keyring-file", path, "-user-connections", "7", "-user-requests", "8", "-user-bytes", "1MiB"))
	got, err := n.Config.LoadSecrets()
	require.NoError(t, err)
	require.Equal(t, stele.Secrets{Members: [][]byte{[]byte(a), []byte(b)}, Clients: map[string][][]byte{"mailer": {[]byte(c)}}}, got)
	require.Equal(t, stele.UserLimits{Connections: 7, Requests: 8, Bytes: 1 << 20}, n.Config.UserLimits)

	for _, text := range []string{a, a + " mailer", "@member " + a, "mailer " + a, "@members " + a + " " + b} {
		write(t, path, text)
		_, err := n.Config.LoadSecrets()
		require.ErrorContains(t, err, "-keyring-file")
		require.NotContains(t, err.Error(), a)
	}
	require.ErrorContains(t, parse(new(Flags), "-keyring-file", path, "-secret-file", write(t, path, a)), "move the secret")
	require.ErrorContains(t, parse(new(Flags), "-tls-client-ca", path), "needs -tls-cert")
}

func TestMistakesInTheRulesAreAProblemUntilCorrected(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		path := write(t, filepath.Join(t.TempDir(), "rules"), "w a read\nw hunter2/ read")
		n, list := new(Flags), problem.NewList("a")
		require.NoError(t, parse(n, "-rules-file", path))
		go n.rules.watch(t.Context(), list)
		synctest.Wait()
		all := list.Own()
		require.Len(t, all, 1)
		require.Equal(t, "rules_ineffective", all[0].Code)
		require.Contains(t, all[0].Detail, "line 2: want queue:TOPIC/QUEUE")
		require.NotContains(t, all[0].Detail, "hunter2")
		write(t, path, "w a read")
		time.Sleep(2 * rereadRules)
		require.Empty(t, list.Own())
	})
}
