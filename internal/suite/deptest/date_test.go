package deptest

import (
	"io/fs"
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestClustersRunAtAPresentDate keeps tests on the branches that production takes. Those of topictest have the time
// that users have, and those of releases set the dates of their fixtures.
func TestClustersRunAtAPresentDate(t *testing.T) {
	clusters := regexp.MustCompile(`^([^/]*|(topic|internal/(daemon|node|suite|bench/scalebench))/.*)_test\.go$`)
	exempt := regexp.MustCompile(`/(topictest|release|doctest|kafkatest|cloudstore)/`)
	bubble := regexp.MustCompile(`synctest\.Test\(`)

	root := os.DirFS("../../..")
	require.NoError(t, fs.WalkDir(root, ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !clusters.MatchString(path) || exempt.MatchString(path) {
			return err
		}
		text, err := fs.ReadFile(root, path)
		if bubble.Match(text) {
			t.Errorf("%s starts virtual time in 2000: call virtual.Test or virtual.TestIn instead", path)
		}
		return err
	}))
}
