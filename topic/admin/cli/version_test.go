//go:build integration

package cli

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersionNamesTheDocumentedRelease(t *testing.T) {
	require.Contains(t, mustRun(t, "", "version"), "Stele "+release+",")
	require.Contains(t, mustRun(t, "", "version", "-json"), `"release":"`+release+`"`)

	first := func(page, pattern string) string {
		text, err := os.ReadFile("../../../" + page)
		require.NoError(t, err)
		match := regexp.MustCompile(pattern).FindSubmatch(text)
		require.NotNil(t, match, "%s lacks %s", page, pattern)
		return string(match[1])
	}

	number, changed := strings.CutSuffix(release, "+unreleased")
	require.Equal(t, number, first("README.md", `current\s+release\s+is\s+(\d+\.\d+\.\d+)`), "the README's current release")
	require.Equal(t, number, first("CHANGELOG.md", `(?m)^## (\d\S*)`), "the changelog's newest release")

	section := number
	if changed {
		section = "Unreleased"
	}
	require.Equal(t, section, first("CHANGELOG.md", `(?m)^## (\S+)`), "the changelog's first section, for release = %q", release)
}
