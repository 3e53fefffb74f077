//go:build integration

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// If this test fails after you changed a guard, update its entry and try it with
// "go run ./internal/suite/mutants -run NAME".
func TestEveryEntryApplies(t *testing.T) {
	list, err := readList(listFiles)
	require.NoError(t, err)
	require.NotEmpty(t, list)
	tree := &tree{root: "../../.."}
	for _, m := range list {
		if _, err := tree.locate(m); err != nil {
			t.Errorf("%s: %s: %v", m.pos, m.name, err)
		}
	}
}

// Only the full run would otherwise notice a test that was renamed or deleted.
func TestEveryEntryNamesATest(t *testing.T) {
	list, err := readList(listFiles)
	require.NoError(t, err)

	sources := map[string]string{} // of each package's tests
	for _, m := range list {
		if m.redundant != "" {
			continue
		}
		if sources[m.testPkg] == "" {
			sources[m.testPkg] = readTests(t, filepath.Join("../../..", m.testPkg))
		}

		name, _, _ := strings.Cut(m.run, "/")
		if !strings.Contains(sources[m.testPkg], "func "+name) {
			t.Errorf("%s: %s: %s has no test %s", m.pos, m.name, m.testPkg, name)
		}
	}
}

// readTests returns the text of all test files in a directory.
func readTests(t *testing.T, dir string) string {
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	require.NoError(t, err)

	var all strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		all.Write(text)
	}
	return all.String()
}

func TestVerdicts(t *testing.T) {
	longtest.Skip(t)
	root := t.TempDir()
	require.NoError(t, os.CopyFS(root, fstest.MapFS{
		"go.mod": {Data: []byte("module m\n\ngo 1.26\n")},
		"p/p.go": {Data: []byte(`package p

const limit = 10

type T[E any] struct{}

func (T[E]) Sum(_ bool, terms ...int) (sum int) {
	for _, n := range terms {
		if n < 0 { // n > limit
			continue
		}
		sum += n
	}
	return min(sum, limit)
}
`)},
		"p/p_test.go": {Data: []byte(`package p

import "testing"

func TestSum(t *testing.T) {
	if (T[int]{}).Sum(true, 1, -1, 2) != 3 {
		t.Fail()
	}
}

func TestBroken(t *testing.T) { t.Fail() }
`)},
		"q/q_test.go": {Data: []byte(`//go:build integration

package q

import "testing"

func TestSum(t *testing.T) { t.Fail() }
`)},
	}))
	entry := func(find, with, last string) string {
		return find + with + "\n\tin p\n\tfind " + find + "\n\twith " + with + "\n\t" + last + "\n"
	}
	const sum = "test p TestSum"
	for text, want := range map[string]string{
		entry("if n < 0 { continue }", "", sum) + entry("+=", "-=", sum) + entry("n < 0", "n <= 0", "redundant adds 0"): "",

		// Each package has its own verdicts, also for a test of the same name.
		entry("+=", "-=", sum) + entry("+=", "*=", "test q TestSum"): "does not pass without the change",

		entry("min(sum, limit)", "sum", sum):             "survived",
		entry("+=", "-=", "test p TestGone"):             "has no test TestGone",
		entry("+=", "-=", "test p TestBroken"):           "does not pass without the change",
		entry("+=", "+= x +", sum):                       "does not compile",
		entry("+=", "+= x +", "redundant for no reason"): "does not compile",
		entry("n > limit", "false", sum):                 "occurs 0 times",
		entry("sum", "0", sum):                           "occurs 3 times",
		entry("10", "11", sum):                           "not inside a function",
	} {
		list, err := parseList("list.txt", text)
		require.NoError(t, err)
		err = run(root, list, time.Minute)
		if want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, want, text)
		}
	}
}
