package storage_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// prewriteSegment is a segment size that holds several large entries. A crashSim with it
// prewrites them.
const prewriteSegment = 96 << 10

func prewriteConfig(fs storage.FS) storage.Config {
	cfg := testConfig(fs)
	cfg.JournalFileSize, cfg.SegmentSize = 128<<10, prewriteSegment
	return cfg
}

func (w *crashSim) prewrites() bool { return w.cfg.SegmentSize == prewriteSegment }

// noise returns bytes that differ from those of any other seed, at any alignment.
func noise(seed uint64, size int) []byte {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16), byte(seed >> 24)}).Read(b)
	return b
}

// prewrite enlarges some entries of the next frame of r, and usually prewrites them.
func (w *crashSim) prewrite(r *replicaModel, frames []storage.Frame) error {
	f := &frames[0]
	for i := range f.Entries {
		if w.rng.IntN(3) > 0 {
			f.Entries[i].Data = noise(w.rng.Uint64(), 8192+w.rng.IntN(9000))
		}
	}
	durable := w.promised[f.Replica]
	if len(f.Entries) == 0 || durable == nil || durable.start.Reset != r.start.Reset || w.failed[f.Replica] || w.rng.IntN(8) == 0 {
		return nil
	}
	l, err := w.openLog(f.Replica, durable)
	if err != nil {
		return err
	}
	if l.Prewrite(r.entries[:f.Entries[0].Index-r.start.Index-1], frames) != nil {
		w.failed[f.Replica] = true // the frame goes to the journal all the same
	}
	return nil
}

// reopenLog closes a log and opens it again, after rewinding it if it has failed.
func (w *crashSim) reopenLog() error {
	states := slices.DeleteFunc(w.states(), func(st storage.ReplicaState) bool { return st.Status != storage.ReplicaLive })
	if len(states) == 0 {
		return nil
	}
	st := states[w.rng.IntN(len(states))]
	r := w.promised[st.Replica]
	if err := w.closeLog(st.Replica); err != nil {
		return err
	}
	if w.failed[st.Replica] {
		if w.capture != nil {
			return nil
		}
		rewound, ok := w.s.RewindLog(st)
		if !ok {
			return nil
		}
		if err := sameEntries(rewound.Tail, r.from(rewound.Log.LastIndex+1)); err != nil && w.fs.MkdirAll("/", 0) == nil {
			return fmt.Errorf("lost: rewound: %w", err)
		} else if err != nil {
			return simfs.ErrCrashed // the references were read from a crashed disk
		}
		r.applied = rewound.Log
		delete(w.failed, st.Replica)
	}
	_, err := w.openLog(st.Replica, r)
	return err
}

// verifyLog reads the files of a log, and finds garbage at the end of a sealed segment too.
func verifyLog(l *storage.Log) error {
	for v := l.Verify(0); ; {
		if n, err := v.Step(1 << 20); n == 0 || err != nil {
			return err
		}
	}
}

func TestCrashesWithPrewrites(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range uint64(longtest.Pick(12, 150)) {
		require.NoError(t, newCrashSim(seed, prewriteConfig(nil), 2).run(200), "seed %d", seed)
	}
}

// prewriteScript has prewritten entries applied, replaced, carried, superseded and reset.
func prewriteScript(w *crashSim) error {
	some := slices.Repeat([]int{appendSome}, 3)
	for _, step := range []func() error{
		w.open, w.rounds(create), w.rounds(some...), w.applySome,
		w.rounds(some...), w.applySome, w.reopenLog, w.rounds(some...), w.applySome,
		w.rotation(some...), w.applySome, w.checkpoint,
		w.rounds(some...), w.applySome, w.rounds(appendSome, reset), w.mark,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func TestCrashesEverywhereWithPrewrites(t *testing.T) {
	longtest.Skip(t)
	for seed := range uint64(2) {
		require.NoError(t, everywhereIn(prewriteScript, seed, prewriteConfig(nil), 1), "seed %d", seed)
	}
}

// prewriter is a store with one replica, whose log has a first small entry.
type prewriter struct {
	t   *testing.T
	cfg storage.Config
	fs  *simfs.FS
	s   *storage.Store
	log *storage.Log
	st  storage.ReplicaState // Tail has the entries that are not applied
}

const prewriterSegment = "/node/logs/7/00000000000000000002-00000000000000000000.seg"

func newPrewriter(t *testing.T, cfg storage.Config) *prewriter {
	p := &prewriter{t: t, cfg: cfg, fs: simfs.New(1)}
	p.open()
	require.NoError(t, p.s.WriteRound([]storage.Frame{{Kind: storage.FrameCreated, Group: 2, Replica: 7,
		Begin: &storage.Begin{Dir: "logs/7", Index: 1, Term: 1}}}))
	require.NoError(t, p.restart(simfs.Strict))
	p.write(entry(2, 1, "first"))
	p.apply(1)
	return p
}

func (p *prewriter) open() {
	p.cfg.FS = p.fs
	s, err := storage.Open(p.cfg)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = s.Close() })
	p.s = s
}

// restart crashes the store and returns the error of opening the log.
func (p *prewriter) restart(how simfs.Survival) (err error) {
	p.fs = p.fs.Crash(how)
	p.open()
	p.st = p.s.Replicas()[0]
	p.log, err = p.s.OpenLog(p.st)
	return err
}

func large(i storage.Index, t storage.Term) storage.Entry {
	return storage.Entry{Index: i, Term: t, Data: noise(uint64(i)<<8|uint64(t), 20_000)}
}

// prewrite prewrites entries and returns their frame.
func (p *prewriter) prewrite(entries ...storage.Entry) ([]storage.Frame, error) {
	before := slices.Clip(p.st.Tail[:entries[0].Index-p.st.Log.LastIndex-1])
	p.st.Hard.Term, p.st.Tail = entries[len(entries)-1].Term, append(before, entries...)
	frames := []storage.Frame{{Kind: storage.FrameAppend, Group: 2, Replica: 7, Hard: p.st.Hard, Entries: entries}}
	return frames, p.log.Prewrite(before, frames)
}

func (p *prewriter) write(entries ...storage.Entry) {
	frames, err := p.prewrite(entries...)
	require.NoError(p.t, err)
	require.NoError(p.t, p.s.WriteRound(frames))
}

func (p *prewriter) apply(n int) {
	for range n {
		require.NoError(p.t, p.applyAs(storage.VerdictDuplicate))
	}
}

func (p *prewriter) applyAs(v storage.Verdict) error {
	err := p.log.Append([]storage.LogEntry{{Entry: p.st.Tail[0], Verdict: v}})
	if err == nil {
		p.st.Log, p.st.Hard.Commit, p.st.Tail = p.log.Position(), max(p.st.Hard.Commit, p.st.Tail[0].Index), p.st.Tail[1:]
	}
	return err
}

func (p *prewriter) checkpoint() error {
	states := []storage.ReplicaState{p.st}
	generation, err := p.s.Rotate(states, nil)
	require.NoError(p.t, err)
	return p.s.Checkpoint(generation, states)
}

func (p *prewriter) requireTail(want ...storage.Entry) {
	p.t.Helper()
	require.NoError(p.t, sameEntries(p.st.Tail[max(len(p.st.Tail)-len(want), 0):], want))
}

// The files are the same with and without prewriting, whatever the verdicts.
func TestPrewrittenEntriesAreWrittenOnce(t *testing.T) {
	for _, buffer := range []int64{0, 1 << 20} {
		cfg := storage.WithLogBuffer(prewriteConfig(nil), buffer)
		cfg.SegmentSize = 4 << 20
		p := newPrewriter(t, cfg)
		want := storage.EncodeFrame(2, &storage.FrameView{Index: 2, Term: 1, Verdict: storage.VerdictDuplicate, Payload: []byte("first")})
		before, payload := p.fs.Counts("/").BytesWritten, 0
		for i := storage.Index(3); i < 13; i++ {
			e := storage.Entry{Index: i, Term: 1, Data: noise(uint64(i), 200_001)}
			p.write(e)
			_, err := p.log.Entries(i, i+1, 1)
			require.ErrorIs(t, err, storage.ErrBeyond)
			verdict := storage.VerdictRefused + storage.Verdict(i%2)
			require.NoError(t, p.applyAs(verdict))
			want = append(want, storage.EncodeFrame(2, &storage.FrameView{Index: i, Term: 1, Verdict: verdict, Payload: e.Data})...)
			payload += len(e.Data)
		}
		require.NoError(t, p.log.Sync())
		require.True(t, slices.Equal(want, readFile(t, p.fs, prewriterSegment)))
		zeros := cfg.JournalFileSize
		require.Less(t, p.fs.Counts("/").BytesWritten-before-zeros, int64(payload)*105/100)
	}
}

func TestReferencesCountTowardTheJournalsSize(t *testing.T) {
	cfg := prewriteConfig(nil)
	cfg.JournalFileSize, cfg.SegmentSize = 8<<20, 64<<20
	p := newPrewriter(t, cfg)
	allocated := int64(0)
	p.fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpPreallocate && strings.HasSuffix(op.Path, ".journal") {
			allocated = op.Offset + op.Length
		}
		return nil
	})
	for i := storage.Index(3); i < 11; i++ {
		require.False(t, p.s.NeedsRotation())
		p.write(storage.Entry{Index: i, Term: 1, Data: make([]byte, 1<<20)})
	}
	require.True(t, p.s.NeedsRotation())
	require.Equal(t, cfg.JournalFileSize, allocated)
}

// The entries that a new leader replaces stay intact until the journal has their replacement.
func TestPrewriteKeepsTheEntriesThatItReplaces(t *testing.T) {
	for _, next := range [][]storage.Entry{{large(3, 2)}, {entry(3, 2, ""), entry(4, 2, ""), large(5, 2)}} {
		p := newPrewriter(t, prewriteConfig(nil))
		p.write(large(3, 1), large(4, 1))
		_, err := p.prewrite(next...)
		require.NoError(t, err)
		require.NoError(t, p.restart(simfs.Lucky))
		p.requireTail(large(3, 1), large(4, 1))
	}
}

// The pages of replaced entries do not return at the end of a sealed segment.
func TestReplacedPagesAreCutDurably(t *testing.T) {
	for _, restart := range []bool{false, true} {
		p := newPrewriter(t, prewriteConfig(nil))
		require.NoError(t, p.checkpoint())
		p.write(large(3, 1))
		p.write(entry(3, 2, "starts a segment"))
		if restart {
			require.NoError(t, p.restart(simfs.Kill))
		}
		require.NoError(t, p.applyAs(storage.VerdictBoundary))
		require.NoError(t, p.checkpoint())
		require.NoError(t, p.restart(simfs.Strict))
		require.NoError(t, verifyLog(p.log), "restart: %v", restart)
	}
}

func TestBoundaryBeforePrewrittenEntriesFailsTheLog(t *testing.T) {
	p := newPrewriter(t, prewriteConfig(nil))
	p.write(entry(3, 1, "starts a segment"), large(4, 1))
	require.ErrorContains(t, p.applyAs(storage.VerdictBoundary), "does not get the place")
	require.NoError(t, p.restart(simfs.Strict))
	p.requireTail(large(4, 1))
}

func TestReopeningALogKeepsPrewrittenEntries(t *testing.T) {
	p := newPrewriter(t, prewriteConfig(nil))
	p.write(large(3, 1), large(4, 1))
	p.apply(1)
	require.NoError(t, p.log.Close())
	partial := p.st
	partial.Tail = nil
	_, err := p.s.OpenLog(partial)
	require.ErrorContains(t, err, "does not match the journal")
	_, err = p.s.OpenLog(p.st)
	require.NoError(t, err)
	require.NoError(t, p.restart(simfs.Lucky))
	p.requireTail(large(3, 1), large(4, 1))
}

func TestFailedPrewriteLeavesEntriesToTheJournal(t *testing.T) {
	for _, fault := range []struct {
		op  simfs.OpKind
		err error
	}{{simfs.OpWrite, syscall.ENOSPC}, {simfs.OpWrite, syscall.EIO}, {simfs.OpSync, syscall.EIO}} {
		p := newPrewriter(t, prewriteConfig(nil))
		p.write(large(3, 1))
		p.apply(1)
		p.fs.SetHook(func(op simfs.Op) error {
			if op.Kind == fault.op && op.Path == prewriterSegment {
				return fault.err
			}
			return nil
		})
		frames, err := p.prewrite(large(4, 1))
		require.NoError(t, p.s.WriteRound(frames))
		p.fs.SetHook(nil)
		if fault.err == syscall.ENOSPC {
			require.NoError(t, err)
			p.apply(1)
			require.NoError(t, verifyLog(p.log))
		} else {
			require.ErrorIs(t, err, fault.err)
			require.ErrorIs(t, p.applyAs(storage.VerdictDuplicate), fault.err)
			require.ErrorAs(t, p.checkpoint(), new(*storage.LogsFailedError))
			require.NoError(t, p.fs.Remove(prewriterSegment)) // the table and the journal have it all now
		}
		require.NoError(t, p.restart(simfs.Lucky))
		p.requireTail(large(3, 1), large(4, 1))
	}
}

func TestMissingReferencedBytesKeepTheLogClosed(t *testing.T) {
	for name, damage := range map[string]func(*simfs.FS) error{
		"flipped":   func(fs *simfs.FS) error { return fs.Flip(prewriterSegment, 30_000, 1) },
		"truncated": func(fs *simfs.FS) error { return fs.Truncate(prewriterSegment, 30_000) },
		"removed":   func(fs *simfs.FS) error { return fs.RemoveAll("/node/logs") },
	} {
		t.Run(name, func(t *testing.T) {
			p := newPrewriter(t, prewriteConfig(nil))
			p.write(large(3, 1), large(4, 1), entry(5, 1, "last"))
			require.NoError(t, damage(p.fs))
			off, err := storage.ReadOffline(p.fs.Image(simfs.Kill), "/node")
			require.NoError(t, err)
			for _, err = range off.Frames(7) {
			}
			require.ErrorIs(t, err, storage.ErrLogLost)

			for range 2 { // neither a restart nor a checkpoint forgets the loss
				err := p.restart(simfs.Lucky)
				require.ErrorIs(t, err, storage.ErrLogLost)
				require.ErrorContains(t, err, "synced data is missing")
				require.True(t, p.st.Tail[2].Lost())
				p.requireTail(storage.Entry{Index: 4, Term: 1}, entry(5, 1, "last"))
				require.NoError(t, p.checkpoint())
			}
			partial := p.st
			partial.Tail = nil
			_, err = p.s.OpenLog(partial)
			require.Error(t, err)

			if name == "flipped" {
				require.NoError(t, damage(p.fs))
				require.NoError(t, p.restart(simfs.Strict))
				p.requireTail(large(3, 1), large(4, 1), entry(5, 1, "last"))
				return
			}
			err = p.s.WriteRound([]storage.Frame{{Kind: storage.FrameAppend, Group: 2, Replica: 7, Hard: p.st.Hard, Entries: p.st.Tail[2:]}})
			require.ErrorContains(t, err, "is lost")
		})
	}
}

// A lack of file descriptors is no reason to give up a log.
func TestShortageDoesNotLoseReferencedBytes(t *testing.T) {
	p := newPrewriter(t, prewriteConfig(nil))
	p.write(large(3, 1))
	fs := p.fs.Crash(simfs.Strict)
	fs.SetHook(func(op simfs.Op) error {
		if op.Path == prewriterSegment {
			return syscall.EMFILE
		}
		return nil
	})
	_, err := storage.Open(prewriteConfig(fs))
	require.True(t, errors.Is(err, syscall.EMFILE), "%v", err)
}

// referenceFrame is an append frame whose second entry has a reference.
var referenceFrame = storage.EncodeFrames([]storage.Frame{{
	Kind: storage.FrameAppend, Group: 2, Replica: 7, Hard: storage.HardState{Term: 2, Vote: 8, Commit: 4},
	Entries: []storage.Entry{
		entry(5, 2, "small"),
		storage.WithReference(entry(6, 2, "head"+strings.Repeat("page", 1024)+"tail!"), 3, 700, 8188),
	},
}})

func TestReferenceFormatIsPinned(t *testing.T) {
	path := filepath.Join("testdata", "journal", "reference.txt")
	if *rewriteJournal {
		require.NoError(t, os.WriteFile(path, []byte(dump(referenceFrame)), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), dump(referenceFrame))
}

// FuzzReference decodes frames with references, and reads those from a segment.
func FuzzReference(f *testing.F) {
	for n := range len(referenceFrame) {
		f.Add(referenceFrame[:n+1])
	}
	fs := simfs.New(1)
	require.NoError(f, fs.MkdirAll("/log", 0o755))
	file, err := fs.Create("/log/00000000000000000003-00000000000000000700.seg", "")
	require.NoError(f, err)
	_, err = file.Write([]byte(strings.Repeat("page", 3072)))
	require.NoError(f, errors.Join(err, file.Close()))
	f.Fuzz(func(t *testing.T, b []byte) {
		frames, err := storage.DecodeFrames(b)
		if err != nil {
			return
		}
		again, err := storage.DecodeFrames(storage.EncodeFrames(frames))
		require.NoError(t, err)
		require.Equal(t, frames, again)
		for _, frame := range frames {
			st := storage.ReplicaState{Status: storage.ReplicaLive, Dir: "log", Tail: frame.Entries}
			require.NoError(t, storage.ReadReferences(fs, "/", &st))
			if slices.Equal(b, referenceFrame) {
				require.Len(t, st.Tail[1].Data, 4105)
			}
		}
	})
}
