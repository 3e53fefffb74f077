//go:build integration

package newcomer

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	goBlock = regexp.MustCompile("(?s)(<!-- from \\S+ -->\n)?```go\n(.*?)```")
	reads   = regexp.MustCompile(`node\.NewReader\(|\.(NewTopicReader|NewConsumer|Transform|Poll|Receive|Watch|Follow)\(|\bq\.(Run|Work)\(`)
	// signature matches the first line of a block that is one function, whose parameters the copy changes.
	signature = regexp.MustCompile(`^func .*\n`)
)

// paraphrased lists the pages whose reading program opens a real directory or socket, and so cannot be copied.
var paraphrased = []string{"README.md", "docs/network.md"}

// A block that quotes a file is left to the tests of that file's package.
func TestEveryReadingBlockOfTheManualIsCopied(t *testing.T) {
	copies, err := os.ReadFile("manual_test.go")
	require.NoError(t, err)

	repo := os.DirFS("../../..")
	pages, err := fs.Glob(repo, "docs/*.md")
	require.NoError(t, err)

	found := 0
	for _, page := range append(pages, "README.md") {
		text, err := fs.ReadFile(repo, page)
		require.NoError(t, err)

		for _, match := range goBlock.FindAllStringSubmatch(string(text), -1) {
			quotesFile, code := match[1] != "", match[2]
			if quotesFile || !reads.MatchString(code) || slices.Contains(paraphrased, page) {
				continue
			}

			found++
			if !strings.Contains(unindent(string(copies)), unindent(signature.ReplaceAllString(code, ""))) {
				t.Errorf("%s has a reading program that manual_test.go lacks; copy it there:\n%s", page, code)
			}
		}
	}
	require.NotZero(t, found)
}

func unindent(code string) string { return strings.ReplaceAll(code, "\t", "") }
