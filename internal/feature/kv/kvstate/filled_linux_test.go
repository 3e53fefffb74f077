package kvstate

import (
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// processCounts returns what the process has used so far, by unit.
func processCounts(b *testing.B) map[string]int64 {
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	text, err := os.ReadFile("/proc/self/io")
	require.NoError(b, err)

	var read, written, reads int64
	_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d\nsyscr: %d", &read, &written, &reads)
	require.NoError(b, err)
	return map[string]int64{
		"cpu-ns":    usage.Utime.Nano() + usage.Stime.Nano(),
		"read-B":    read,
		"written-B": written,
		"reads":     reads,
	}
}

// BenchmarkOverwrite writes 120 bytes to random keys of a store that has a million, with the default memory
// budget. It reports counts, which include compactions. Run it with -benchtime 1500000x or more.
func BenchmarkOverwrite(b *testing.B) {
	b.Run("plain", func(b *testing.B) { overwrite(b, 0) })
	b.Run("lookups", func(b *testing.B) { overwrite(b, 1) }) // a key with a TTL makes every put look up its key
}

func overwrite(b *testing.B, ttl int64) {
	const keys = 1_000_000

	p := newPutter(b, storage.DiskFS(), b.TempDir()+"/store", 512<<20)
	p.apply(Command{Type: CommandCommit, Ops: []Op{{Action: ActionPut, Key: "first", TTL: ttl}}}.Encode())
	for range keys / putsPerBatch {
		p.putBatch(keys)
	}

	before := processCounts(b)
	for i := 0; b.Loop(); i++ {
		if i%putsPerBatch == 0 {
			p.putBatch(keys)
		}
	}
	for unit, n := range processCounts(b) {
		b.ReportMetric(float64(n-before[unit])/float64(b.N), unit+"/op")
	}
}
