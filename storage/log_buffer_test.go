package storage_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

var bufferSeeds = flag.Uint64("buffer.seeds", 24, "seeds of TestBufferedLogsSurviveCrashes")

func bufferConfig(fs storage.FS) storage.Config {
	cfg := logConfig(fs)
	cfg.JournalFileSize, cfg.SegmentSize, cfg.LogBufferSize, cfg.Rand = 1<<20, 1<<20, 1<<20, nil
	return cfg
}

// batches returns the empty entry of a leader and n entries of size bytes.
func batches(n, size int) []storage.LogEntry {
	rng := rand.NewChaCha8([32]byte{})
	all := []storage.LogEntry{{Entry: storage.Entry{Index: 2, Term: 1}, Verdict: storage.VerdictEmpty}}
	for i := range n {
		e := storage.Entry{Index: storage.Index(i + 3), Term: 1, Data: make([]byte, size)}
		_, _ = rng.Read(e.Data)
		all = append(all, storage.LogEntry{Entry: e, Verdict: storage.VerdictData, BaseOffset: storage.Offset(i), Count: 1})
	}
	return all
}

// topicStore is a store whose logs each hold a prefix of the same entries.
type topicStore struct {
	*storage.Store
	entries []storage.LogEntry
	logs    []*storage.Log
}

// openTopicStore creates n logs, or recovers them as a node does.
func openTopicStore(t *testing.T, cfg storage.Config, n int, entries []storage.LogEntry) *topicStore {
	store, err := storage.Open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { _ = store.Close() })
	_, err = store.CreateTopicDir("orders", testIncarnation)
	require.NoError(t, err)
	states := store.Replicas()
	var frames []storage.Frame
	for i := len(states); i < n; i++ {
		st := replicaAt(storage.ReplicaID(i+1), emptyPosition())
		states = append(states, st)
		frames = append(frames, storage.Frame{Kind: storage.FrameCreated, Group: st.Group, Replica: st.Replica,
			Begin: &storage.Begin{Dir: st.Dir, Index: 1, Term: 1}})
	}
	require.NoError(t, store.WriteRound(frames))
	s := &topicStore{Store: store, entries: entries}
	for _, st := range states {
		l, err := store.OpenLog(st)
		require.NoError(t, err)
		for _, e := range st.Tail {
			replayed := entries[e.Index-2]
			replayed.Entry = e
			require.NoError(t, l.Append([]storage.LogEntry{replayed}))
		}
		s.logs = append(s.logs, l)
	}
	return s
}

func (s *topicStore) length(i int) int { return int(s.logs[i].Position().LastIndex) - 1 }

// commit writes the next entry of log i to the journal and applies it.
func (s *topicStore) commit(i int) error {
	next := s.entries[s.length(i):][:1]
	err := s.WriteRound([]storage.Frame{{Kind: storage.FrameAppend, Group: 3, Replica: storage.ReplicaID(i + 1),
		Hard: storage.HardState{Term: 1, Commit: next[0].Index}, Entries: []storage.Entry{next[0].Entry}}})
	if err != nil {
		return err
	}
	return s.logs[i].Append(next)
}

func (s *topicStore) commitToAll(t *testing.T, n int) {
	for range n {
		for i := range s.logs {
			require.NoError(t, s.commit(i))
		}
	}
}

func (s *topicStore) checkpoint() error {
	var states []storage.ReplicaState
	for i, l := range s.logs {
		st := replicaAt(storage.ReplicaID(i+1), l.Position())
		st.Hard = storage.HardState{Term: 1, Commit: st.Log.LastIndex}
		states = append(states, st)
	}
	generation, err := s.Rotate(states, nil)
	if err != nil {
		return err
	}
	return s.Checkpoint(generation, states)
}

// requireEntries checks that log i holds exactly the first n entries.
func (s *topicStore) requireEntries(t *testing.T, i, n int) {
	require.Equal(t, n, s.length(i))
	require.NoError(t, s.compare(i, 0, n))
	_, err := s.logs[i].Verify(0).Step(1 << 30)
	require.NoError(t, err)
}

func (s *topicStore) compare(i, from, to int) error {
	for from < to {
		got, err := s.logs[i].Entries(storage.Index(from+2), storage.Index(to+2), 50_000)
		if err != nil {
			return err
		}
		for _, e := range got {
			if want := s.entries[from]; e.Index != want.Index || string(e.Data) != string(want.Data) {
				return fmt.Errorf("entry %d of log %d differs", want.Index, i)
			}
			from++
		}
	}
	return nil
}

var testTopicDir = fmt.Sprintf("/node/topics/orders@%v", testIncarnation)

func logCounts(fs *simfs.FS) simfs.Counts { return fs.Counts(testTopicDir + "/0.") }

func requireLogDirs(t *testing.T, fs *simfs.FS, n int) {
	names, err := fs.List(testTopicDir)
	require.NoError(t, err)
	require.Len(t, names, n+1, "the marker and one directory per log")
}

func TestNoFileBeforeFirstRecord(t *testing.T) {
	fs, entries := simfs.New(1), batches(1, 100)
	s := openTopicStore(t, bufferConfig(fs), 2, entries)
	s.commitToAll(t, 1)
	for range 2 {
		for range 3 {
			require.NoError(t, s.checkpoint())
		}
		require.NoError(t, s.Close())
		requireLogDirs(t, fs, 0)
		fs = fs.Crash(simfs.Strict)
		s = openTopicStore(t, bufferConfig(fs), 2, entries)
		s.requireEntries(t, 0, 1)
	}
	require.NoError(t, s.commit(0))
	requireLogDirs(t, fs, 1)
	s.requireEntries(t, 0, 2)
}

// A row has one configuration, so it cannot move back across a change.
func TestCheckpointWritesConfigurationChanges(t *testing.T) {
	fs, entries := simfs.New(1), batches(0, 0)
	entries[0].Kind, entries[0].Verdict = storage.EntryConfChangeV2, storage.VerdictConfig
	s := openTopicStore(t, bufferConfig(fs), 1, entries)
	s.commitToAll(t, 1)
	require.NoError(t, s.checkpoint())
	requireLogDirs(t, fs, 1)
}

func TestCheckpointOfManyNewLogs(t *testing.T) {
	const logs = 300
	fs, entries := simfs.New(1), batches(1, 100)
	cfg := bufferConfig(fs)
	cfg.MaxOpenFiles = 1024
	s := openTopicStore(t, cfg, logs, entries)
	s.commitToAll(t, 2)
	requireLogDirs(t, fs, 256)
	require.NoError(t, s.checkpoint())
	require.EqualValues(t, 2*logs+1, fs.Counts(testTopicDir).Syncs, "each file, each directory, and their parent once")
	require.Zero(t, s.BufferedBytes())
	s = openTopicStore(t, bufferConfig(fs.Crash(simfs.Strict)), logs, entries)
	for i := range logs {
		s.requireEntries(t, i, 2)
	}
}

func TestLogsBeyondMaxOpenFilesBatchWrites(t *testing.T) {
	const logs, records, size = 16, 40, 500
	fs := simfs.New(1)
	s := openTopicStore(t, bufferConfig(fs), logs, batches(records, size))
	s.commitToAll(t, records+1)
	require.NoError(t, s.Close())
	require.Zero(t, logCounts(fs).Syncs)
	require.EqualValues(t, logs*(52+records*(52+size)), logCounts(fs).BytesWritten, "Close writes held records")
}

func TestModeratelyBusyLogWritesBlocks(t *testing.T) {
	const records, size = 100, 500 // below the threshold of 64 KiB
	fs := simfs.New(1)
	s := openTopicStore(t, storage.WithLogBuffer(bufferConfig(fs), 1<<20), 1, batches(records, size))
	s.commitToAll(t, records+1)
	require.Less(t, int(logCounts(fs).Writes), records/2)
	s.requireEntries(t, 0, records+1)
}

func TestBytesWrittenPerPayloadByte(t *testing.T) {
	const records, size = 100, 100_000
	for _, direct := range []bool{true, false} {
		fs := simfs.New(1)
		fs.SetDirect(direct)
		s := openTopicStore(t, storage.WithLogBuffer(bufferConfig(fs), 1<<20), 1, batches(records, size))
		before := fs.Counts("/")
		for range records + 1 {
			require.NoError(t, s.commit(0))
			if s.NeedsRotation() {
				require.NoError(t, s.checkpoint())
			}
		}
		require.NoError(t, s.checkpoint())
		after := fs.Counts("/")
		written := float64(after.BytesWritten - before.BytesWritten)
		require.InDelta(t, 2.03, written/(records*size), 0.03, "once in the journal and once in the log")
		if direct {
			require.Greater(t, float64(after.BytesDirect-before.BytesDirect)/written, 0.98)
		}
	}
}

// Logs are empty, held, written through or streamed, with and without enough memory.
func TestBufferedLogsSurviveCrashes(t *testing.T) {
	longtest.SkipSlow(t)
	const logs, lives, steps = 14, 4, 80
	var direct int64
	for seed := range *bufferSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng, fs := rand.New(rand.NewPCG(seed, 0)), simfs.New(seed)
			entries, acked := batches(lives*steps, 1+rng.IntN(5000)), make([]int, logs)
			for range lives {
				cfg := storage.WithLogBuffer(bufferConfig(fs), 8<<10<<rng.IntN(6))
				cfg.JournalFileSize, cfg.SegmentSize = 128<<10, 50_001
				s := openTopicStore(t, cfg, logs, entries)
				for i := range logs {
					s.requireEntries(t, i, max(acked[i], s.length(i)))
				}
				fault := []error{simfs.ErrCrashed, errInjected}[rng.IntN(2)]
				fs.SetHook(failNth(1+rng.Int64N(6*steps), fault, func(op simfs.Op) bool {
					return op.Seq != 0 && (fault != errInjected || op.Kind != simfs.OpSyncDir)
				}))
				var err error
				for step := 0; step < steps && err == nil; step++ {
					i := rng.IntN(logs) * rng.IntN(2)
					if rng.IntN(12) == 0 {
						err = s.checkpoint()
					} else if err = s.commit(i); err == nil {
						acked[i] = s.length(i)
						err = s.compare(i, max(0, acked[i]-3), acked[i])
					}
					require.LessOrEqual(t, s.BufferedBytes(), cfg.LogBufferSize)
				}
				err = errors.Join(err, s.checkpoint()) // must not count a failed log as synced
				require.True(t, err == nil || injected(err), "%v", err)
				direct += logCounts(fs).BytesDirect
				fs = fs.Crash(simfs.Survival(rng.IntN(4)))
				_ = s.Close()
				require.Zero(t, s.BufferedBytes())
			}
		})
	}
	require.Positive(t, direct)
}

func TestStreamingLogServesReadersFromMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const records, size = 20, 70_000
		fs := simfs.New(1)
		s := openTopicStore(t, bufferConfig(fs), 1, batches(records, size))
		var end atomic.Int64
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.HasSuffix(op.Path, ".seg") &&
				end.Swap(op.Offset+op.Length) != op.Offset && op.Offset != 0 {
				return errors.New("write is not at the end of the segment")
			}
			return nil
		})
		for n := range records + 1 {
			require.NoError(t, s.commit(0))
			if n%5 == 4 {
				require.NoError(t, s.checkpoint())
			}
			synctest.Wait()
			require.NoError(t, s.compare(0, n, n+1))
		}
		require.Zero(t, logCounts(fs).BytesRead)
		s.requireEntries(t, 0, records+1)

		time.Sleep(time.Second)
		require.Zero(t, s.BufferedBytes(), "an idle log keeps no memory")
		require.Equal(t, s.logs[0].Position().SegBytes, end.Load())
	})
}

func TestLaggingConsumerKeepsPageCache(t *testing.T) {
	const size, lag = 100_000, 8
	fs := simfs.New(1)
	s := openTopicStore(t, storage.WithLogBuffer(bufferConfig(fs), 256<<10), 1, batches(30, size))
	s.commitToAll(t, 1+lag)
	before := logCounts(fs).BytesDirect
	for offset := range storage.Offset(10) {
		_, err := s.logs[0].ReadAt(offset, 1, nil)
		require.NoError(t, err)
		s.commitToAll(t, 1)
	}
	require.Less(t, logCounts(fs).BytesDirect-before, int64(size))
	s.commitToAll(t, 10)
	require.Greater(t, logCounts(fs).BytesDirect-before, int64(8*size), "direct writes resume without the consumer")
}

func TestBackgroundWriteErrors(t *testing.T) {
	for _, errno := range []error{syscall.EIO, syscall.EINVAL, syscall.ENOSPC} {
		synctest.Test(t, func(t *testing.T) {
			fs, entries := simfs.New(1), batches(1, 100_000)
			s := openTopicStore(t, bufferConfig(fs), 1, entries)
			fs.SetHook(failNth(1, errno, func(op simfs.Op) bool {
				return op.Kind == simfs.OpWrite && strings.HasSuffix(op.Path, ".seg") && op.Length == 8192
			}))
			s.commitToAll(t, 2)
			synctest.Wait()
			s.requireEntries(t, 0, 2)
			err := s.checkpoint()
			if errno == syscall.EIO {
				require.ErrorAs(t, err, new(*storage.LogsFailedError))
			} else {
				require.NoError(t, err, "the write is repeated through the page cache")
			}
			openTopicStore(t, bufferConfig(fs.Crash(simfs.Strict)), 1, entries).requireEntries(t, 0, 2)
		})
	}
}

func TestConcurrentStreamingOnRealFiles(t *testing.T) {
	entries := batches(300, 20_001)
	for _, fs := range []storage.FS{storage.DiskFS(), struct{ storage.FS }{storage.DiskFS()}} {
		cfg := bufferConfig(fs)
		cfg.Dir = t.TempDir()
		s := openTopicStore(t, cfg, 1, entries)
		var g errgroup.Group
		g.SetLimit(4)
		for some := range slices.Chunk(entries, 3) {
			require.NoError(t, s.logs[0].Append(some))
			n := s.length(0)
			g.Go(func() error { return s.compare(0, max(0, n-40), n) })
			if n%10 == 0 {
				g.Go(s.logs[0].Sync)
			}
		}
		require.NoError(t, errors.Join(g.Wait(), s.logs[0].Sync()))
		s.requireEntries(t, 0, len(entries))
	}
}
