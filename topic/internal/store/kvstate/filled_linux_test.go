package kvstate

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/store/pebblestore"
	"github.com/stelelog/stele/topic/internal/store/rsm"
	"github.com/stelelog/stele/topic/internal/store/stores"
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
// budget. It reports counts, which include compactions. Run it with -benchtime 700000x or more.
func BenchmarkOverwrite(b *testing.B) {
	const keys, fetched = 1_000_000, 120

	env := stores.Env{FS: storage.DiskFS(), Dir: b.TempDir() + "/store"}
	env.Life = b.Context()
	env.Logger = zap.NewNop()
	env.Clock = clock.System()
	s, err := Kind(pebblestore.NewMemory(512 << 20)).Open(env)
	require.NoError(b, err)
	defer s.Close()

	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, 120)
	var commands [][]byte
	var offset storage.Offset
	put := func(key uint64) {
		_, _ = random.Read(value)
		op := Op{Action: ActionPut, Key: fmt.Sprintf("%016x", key*(1<<64/keys)), Value: value}
		commands = append(commands, Command{Type: CommandCommit, Ops: []Op{op}}.Encode())
		if len(commands) < fetched {
			return
		}

		require.NoError(b, s.(rsm.Preparer).Prepare(slices.Values(commands)))
		for _, command := range commands {
			offset++
			if _, err := s.Apply(rsm.Entry{Offset: offset, Command: command}); err != nil {
				b.Fatal(err)
			}
		}
		require.NoError(b, s.Commit([]byte("position")))
		commands = commands[:0]
	}

	for key := range uint64(keys) {
		put(key)
	}
	before := processCounts(b)
	for b.Loop() {
		put(random.Uint64() % keys)
	}
	for unit, n := range processCounts(b) {
		b.ReportMetric(float64(n-before[unit])/float64(b.N), unit+"/op")
	}
}
