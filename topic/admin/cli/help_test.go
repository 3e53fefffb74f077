//go:build integration

package cli

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestEveryCommandIsInOneGroup(t *testing.T) {
	var grouped []string
	for _, g := range commandGroups {
		grouped = append(grouped, g.names...)
	}
	require.ElementsMatch(t, namesOf(commands()), grouped)

	_, _, help := runHere(t.Context(), nil, "help")
	for _, name := range grouped {
		require.Equal(t, 1, strings.Count(help, "\n  "+name+" "), name)
	}
}

func TestHelpFitsIn100Columns(t *testing.T) {
	longtest.SkipSlow(t)

	// The default of -peers is a single word that is wider than that.
	peers := fmt.Sprintf("(default %q)", daemon.LocalPeers)

	for name := range completions(t.Context()) {
		code, _, help := runHere(t.Context(), nil, append(strings.Fields(name), "-h")...)
		require.Zero(t, code, name)

		for line := range strings.SplitSeq(help, "\n") {
			if before, after, found := strings.Cut(line, "\t"); found {
				line = fmt.Sprintf("%-8s%s", before, after)
			}
			if strings.TrimSpace(line) != peers {
				assert.LessOrEqual(t, len(line), 100, "%s -h: %s", name, line)
			}
		}
	}
}

func TestWrapHelp(t *testing.T) {
	const indent = "    \t"
	word := strings.Repeat("x", 88)

	for text, want := range map[string]string{
		indent + word + " fit\n": indent + word + " fit\n",
		indent + word + " wide":  indent + word + "\n" + indent + "wide",
		word + " a (default 5)":  word + "\na (default 5)",
		word + word:              word + word,
	} {
		require.Equal(t, want, wrapHelp(text))
	}
}
