package partition

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden files")

var (
	someIncarnation = storage.Incarnation{0: 0xa1, 7: 0x5e, 15: 0x0f}
	someTime        = time.UnixMilli(1_700_000_000_123)
)

const year = 365 * 24 * time.Hour

// encode makes one batch of the records.
func encode(info batch.Info, now time.Time, records ...record.Record) []byte {
	var b batch.Builder
	b.Reset(now)
	for i := range records {
		b.Append(&records[i])
	}
	return b.Build(info)
}

// golden returns a file in testdata, after rewriting it if requested.
func golden(t *testing.T, name string, data []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name)
	if *rewrite {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(path, data, 0o644))
	}
	out, err := os.ReadFile(path)
	require.NoError(t, err)
	return out
}

// addMutations seeds f with data, and with each of its bytes replaced in turn.
func addMutations(f *testing.F, data []byte) {
	f.Add(data)
	for i := range data {
		for _, to := range []byte{1, 0xff} {
			bad := bytes.Clone(data)
			bad[i] = to
			f.Add(bad)
		}
	}
}
