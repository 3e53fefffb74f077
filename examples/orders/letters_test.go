//go:build integration && unix

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestDeadLetters handles three dead letters in three ways, with the stele command alone.
func TestDeadLetters(t *testing.T) {
	s := newSite(t)
	for _, name := range []string{"a", "b", "c"} {
		s.start(name)
	}
	s.awaitCode("ready", "a", "b", "c")
	queue := func(step string, args ...string) string {
		return strings.Join(strings.Fields(s.stele(append([]string{"queue", step, "-topic", "emails", "-name", "sender"}, args...)...)), " ")
	}
	queue("configure", "-max-attempts", "2")
	s.order("a", 0, 3)
	s.await("waiting-letters 3", func() string { return queue("describe") })
	require.NoError(t, os.Mkdir(filepath.Join(s.dir, "mail"), 0o700))

	t.Log("redrive one, twice")
	const header = "OFFSET STATE ATTEMPTS ERROR KEY VALUE "
	offset, _, _ := strings.Cut(strings.TrimPrefix(queue("dead-letters", "-error", "mail/1"), header), " ")
	require.Equal(t, "redrove 1 dead letter to sender", queue("redrive", "-offset", offset))
	require.Equal(t, "redrove 0 dead letters to sender", queue("redrive", "-offset", offset))
	s.awaitMails(1)
	require.FileExists(t, filepath.Join(s.dir, "mail", "1"))

	t.Log("discard one")
	require.Contains(t, queue("discard", "-error", "mail/2", "-dry-run"), "dead letters discarded: 1")
	require.Equal(t, "discarded 1 dead letter of sender", queue("discard", "-error", "mail/2"))

	t.Log("redrive the rest")
	require.Equal(t, "redrove 1 dead letter to sender", queue("redrive"))
	s.await("acked 2 dead-lettered 3", func() string { return queue("describe") })
	require.Regexp(t, "depth 0 .* waiting-letters 0 ", queue("describe"))
	require.FileExists(t, filepath.Join(s.dir, "mail", "0"))
	require.NoFileExists(t, filepath.Join(s.dir, "mail", "2"))
	require.NotContains(t, s.stele("health"), "dead_letters_waiting")
}
