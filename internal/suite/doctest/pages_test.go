//go:build integration

// Package doctest checks the README, the manual and the API comments against the code.
package doctest

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/stelelog/stele"

var repo = os.DirFS("../../..")

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := fs.ReadFile(repo, name)
	require.NoError(t, err)
	return string(text)
}

// pages returns the paths of the README, the manual and its references.
func pages(t *testing.T) []string {
	t.Helper()
	var names []string
	for _, pattern := range []string{"docs/*.md", "docs/reference/*.md"} {
		found, err := fs.Glob(repo, pattern)
		require.NoError(t, err)
		require.NotEmpty(t, found, pattern)
		names = append(names, found...)
	}
	return append(names, "README.md")
}

// table returns the cells, without backquotes, of the table whose first column
// has the given heading.
func table(t *testing.T, page, heading string) (rows [][]string) {
	t.Helper()
	_, text, found := strings.Cut(read(t, page), "\n| "+heading+" |")
	require.True(t, found, "no table %q in %s", heading, page)
	for _, line := range strings.Split(text, "\n")[2:] {
		if !strings.HasPrefix(line, "|") {
			break
		}
		var row []string
		for cell := range strings.SplitSeq(strings.Trim(line, "|"), "|") {
			row = append(row, strings.Trim(cell, " `"))
		}
		rows = append(rows, row)
	}
	return rows
}

var (
	codeBlock   = regexp.MustCompile("(?ms)^```(\\w*)\n(.*?)^```$")
	localLink   = regexp.MustCompile(`\]\(([^):#]*)(?:#([^)]+))?\)`)
	headingLine = regexp.MustCompile(`(?m)^#+ (.*)$`)
	punctuation = regexp.MustCompile(`[^\w -]`)
)

// prose returns a page without its code blocks.
func prose(t *testing.T, page string) string {
	t.Helper()
	return codeBlock.ReplaceAllString(read(t, page), "")
}

// anchors returns the link targets that the headings of a page define.
func anchors(t *testing.T, page string) (names []string) {
	t.Helper()
	for _, m := range headingLine.FindAllStringSubmatch(prose(t, page), -1) {
		names = append(names, strings.ReplaceAll(punctuation.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return names
}

func TestLinks(t *testing.T) {
	for _, page := range append(pages(t), "CHANGELOG.md", "internal/suite/README.md", "internal/bench/README.md", "internal/bench/versus/results.md") {
		for _, m := range localLink.FindAllStringSubmatch(prose(t, page), -1) {
			target, anchor := page, m[2]
			if m[1] != "" {
				target = path.Join(path.Dir(page), m[1])
			}
			if _, err := fs.Stat(repo, target); err != nil {
				t.Errorf("%s: broken link: %v", page, err)
			} else if anchor != "" && !slices.Contains(anchors(t, target), anchor) {
				t.Errorf("%s: broken link: %s has no heading #%s", page, target, anchor)
			}
		}
	}
}

func TestREADME(t *testing.T) {
	text := read(t, "README.md")
	require.LessOrEqual(t, strings.Count(text, "\n"), 200, "move details from the README to docs/")
	require.Contains(t, text, "](docs/README.md)")

	index := read(t, "docs/README.md")
	for _, page := range pages(t) {
		if name := strings.TrimPrefix(page, "docs/"); name != "README.md" && !strings.Contains(index, "]("+name+")") {
			t.Errorf("docs/README.md does not link to %s", page)
		}
	}
}

// Without a version, "go get" moves a program from the release that it has pinned to the newest commit.
func TestInstallCommandsNameAVersion(t *testing.T) {
	commands := regexp.MustCompile(`go (?:get|install) github\.com/stelelog/.*`)
	modules := regexp.MustCompile(`github\.com/stelelog/\S+`)
	for _, page := range pages(t) {
		for _, command := range commands.FindAllString(read(t, page), -1) {
			for _, module := range modules.FindAllString(command, -1) {
				require.Contains(t, module, "@", "%s: %s", page, command)
			}
		}
	}
}
