package metastore

import (
	"flag"
	"os"
	"testing"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

func TestMain(m *testing.M) {
	flag.Parse()
	if os.Getenv(fatalChild) != "" {
		os.Exit(m.Run()) // a child process that leaks an abandoned database
	}
	testmain.Virtual(m)
}

// seeds returns the number of seeds for a randomized test.
func seeds(full int) uint64 {
	if longtest.Quick() {
		return uint64(max(full/10, 2))
	}
	return uint64(full)
}
