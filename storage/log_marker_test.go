package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// swaps lists ways to make a topic directory's marker mismatch. The replacement directories
// hold valid logs of the same group under the same names.
var swaps = map[string]struct {
	kind storage.ReasonKind
	swap func(t *testing.T, fs *simfs.FS, dir string, stranger func(marker []byte))
}{
	"copied from another cluster": {storage.ReasonForeign, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		stranger(storage.EncodeMarker("orders", otherIncarnation))
	}},
	"another topic's, renamed": {storage.ReasonForeign, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		stranger(storage.EncodeMarker("bills", otherIncarnation))
	}},
	"another topic's name": {storage.ReasonForeign, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		stranger(storage.EncodeMarker("bills", testIncarnation))
	}},
	"without a marker": {storage.ReasonUnmarked, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		stranger(nil)
	}},
	"its marker deleted": {storage.ReasonUnmarked, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		require.NoError(t, fs.Remove(dir+"/INCARNATION"))
	}},
	"a bit of its marker flipped": {storage.ReasonDamaged, func(t *testing.T, fs *simfs.FS, dir string, stranger func([]byte)) {
		require.NoError(t, fs.Flip(dir+"/INCARNATION", 30, 2))
	}},
}

// swap replaces the topic's directory with one whose logs of replicas 7 and 8 have different
// payloads.
func swap(t *testing.T, fs *simfs.FS, name string) {
	dir := "/node/topics/orders@" + testIncarnation.String()
	swaps[name].swap(t, fs, dir, func(marker []byte) {
		other := simfs.New(2)
		s := openStore(t, other)
		_, err := s.CreateTopicDir("orders", testIncarnation)
		require.NoError(t, err)
		for _, r := range []storage.ReplicaID{7, 8} {
			l, err := s.OpenLog(replicaAt(r, emptyPosition()))
			require.NoError(t, err)
			require.NoError(t, l.Append(foreignEntries()))
			require.NoError(t, l.Close())
		}
		require.NoError(t, s.Close())
		require.NoError(t, fs.Rename(dir, "/elsewhere"))
		_, err = vfs.Clone(other, fs, dir, dir)
		require.NoError(t, err)
		require.NoError(t, fs.Remove(dir+"/INCARNATION"))
		if marker != nil {
			writeFile(t, fs, dir+"/INCARNATION", marker)
		}
	})
}

// foreignEntries differs from ownEntries only in its payloads, so all frame checks pass.
func ownEntries() []storage.LogEntry { return history(1, 150, 300) }

func foreignEntries() []storage.LogEntry {
	entries := ownEntries()
	for i := range entries {
		if entries[i].Kind == 0 && entries[i].Data != nil {
			entries[i].Data = bytes.Repeat([]byte{'!'}, len(entries[i].Data))
		}
	}
	return entries
}

// contents returns the bytes of all files below a directory.
func contents(t *testing.T, fs storage.FS, dir string) map[string]string {
	all := map[string]string{}
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		info, err := fs.Stat(path)
		require.NoError(t, err)
		if !info.IsDir() {
			all[name] = string(fileBytes(t, fs, path))
			continue
		}
		for below, b := range contents(t, fs, path) {
			all[name+"/"+below] = b
		}
	}
	return all
}

// If the directory is replaced under open logs, the next file open fails all of them. The
// replacement is not read or modified, and no read reports a gap. It can then be quarantined,
// and a log opened in a new directory is lost, not empty.
//
// Property: I3
func TestADirectoryThatIsAnotherUnderOpenLogs(t *testing.T) {
	notices := map[string]func(l *storage.Log) error{
		"a read":      func(l *storage.Log) error { _, err := l.ReadAt(0, 1<<20, nil); return err },
		"a side file": func(l *storage.Log) error { _, err := l.ReadAux(100); return err },
		"another one to write": func(l *storage.Log) error {
			e := ownEntries()[len(ownEntries())-1]
			e.Index, e.BaseOffset, e.Data = e.Index+1, e.BaseOffset+storage.Offset(e.Count), make([]byte, testSegment)
			e.Verdict, e.Kind, e.Count = storage.VerdictData, 0, 1
			return l.Append([]storage.LogEntry{e})
		},
		"a repair": func(l *storage.Log) error { return l.Verify(0).Repair(nil) },
	}
	for name, how := range swaps {
		for what, notice := range notices {
			t.Run(name+", noticed by "+what, func(t *testing.T) {
				fs := simfs.New(1)
				s := openStore(t, fs)
				defer s.Close()
				rel, err := s.CreateTopicDir("orders", testIncarnation)
				require.NoError(t, err)
				var logs []*storage.Log
				notified := make([]error, 3)
				for i, r := range []storage.ReplicaID{7, 8, 9} {
					l, err := s.OpenLog(replicaAt(r, emptyPosition()))
					require.NoError(t, err)
					if r != 9 {
						require.NoError(t, l.Append(ownEntries()))
						require.NoError(t, l.WriteAux(100, []byte("what it knows")))
						require.NoError(t, l.Sync())
					}
					l.OnForeign(func(err error) { notified[i] = errors.Join(notified[i], err) })
					logs = append(logs, l)
				}
				swap(t, fs, name)
				before := contents(t, fs, "/node/"+rel)

				require.ErrorIs(t, notice(logs[0]), storage.ErrLogClosed, "neither a gap nor records")
				for _, l := range logs {
					_, err := l.ReadAt(0, 1<<20, nil)
					var closed *storage.LogClosedError
					require.ErrorAs(t, err, &closed)
					require.ErrorIs(t, err, storage.ErrClosed)
					require.Equal(t, how.kind, closed.Err.Kind)
					require.Equal(t, rel, closed.Err.Dir)
					_, err = l.ReadAux(100)
					require.ErrorIs(t, err, storage.ErrLogClosed)
					_, err = l.Entries(2, 3, 1<<20)
					require.ErrorIs(t, err, storage.ErrLogClosed)
					require.ErrorIs(t, l.Append(ownEntries()[:1]), storage.ErrLogClosed)
					require.ErrorIs(t, l.Sync(), storage.ErrLogClosed)
				}
				for i, err := range notified {
					require.ErrorIs(t, err, storage.ErrLogClosed)
					require.NotContains(t, err.Error(), "\n", "log %d was told once", i)
				}
				late := false
				logs[0].OnForeign(func(error) { late = true })
				require.True(t, late, "who asks late is told, too")

				require.ErrorContains(t, s.QuarantineTopic(storage.TopicDir{Dir: rel}, deletedReason("x")), "is open")
				for _, l := range logs {
					require.ErrorIs(t, l.Close(), storage.ErrLogClosed)
				}
				_, err = s.OpenLog(replicaAt(7, logs[0].Position()))
				var marker *storage.MarkerError
				require.ErrorAs(t, err, &marker, "that its log is lost is not all there is to say")
				why := storage.Reason{Kind: how.kind, Text: "x", At: asideAt}
				require.NoError(t, s.QuarantineTopic(storage.TopicDir{Dir: rel}, why))
				after := contents(t, fs, "/node/quarantine/orders@"+testIncarnation.String()+"~1")
				delete(after, "REASON")
				require.Equal(t, before, after, "not a byte of it was changed")
				moved, err := s.Quarantined()
				require.NoError(t, err)
				require.Len(t, moved, 1)
				require.Equal(t, why, moved[0].Reason)

				_, err = s.CreateTopicDir("orders", testIncarnation)
				require.NoError(t, err)
				for i, l := range logs[:2] {
					for _, pos := range []storage.LogPosition{l.Position(), emptyPosition()} {
						_, err = s.OpenLog(replicaAt(storage.ReplicaID(7+i), pos))
						require.ErrorIs(t, err, storage.ErrLogLost)
						var damage *storage.DamageError
						require.ErrorAs(t, err, &damage)
					}
				}
				fresh, err := s.OpenLog(replicaAt(9, emptyPosition()))
				require.NoError(t, err, "nothing was in it, so nothing is lost")
				require.NoError(t, fresh.Close())
				requireRestored(t, s, logs[0])
			})
		}
	}
}

// If the directory is replaced between reading a wrong marker and acting on it, the logs in the
// new directory are not disowned.
//
// Property: I3
func TestALateLookDisownsNoFreshLog(t *testing.T) {
	fs := &markerReadFS{FS: simfs.New(1)}
	s := openStore(t, fs)
	defer s.Close()
	rel, err := s.CreateTopicDir("orders", testIncarnation)
	require.NoError(t, err)
	late := openLog(t, s, emptyPosition())
	require.NoError(t, late.Append(ownEntries()))
	require.NoError(t, late.WriteAux(100, []byte("what it knows")))
	swap(t, fs.FS, "another topic's, renamed")

	var fresh *storage.Log
	fs.looked = func() {
		var marker *storage.MarkerError
		require.ErrorAs(t, s.CheckTopicDir(rel), &marker)
		require.ErrorIs(t, late.Close(), storage.ErrLogClosed)
		require.NoError(t, s.QuarantineTopic(storage.TopicDir{Dir: rel}, deletedReason("x")))
		_, err := s.CreateTopicDir("orders", testIncarnation)
		require.NoError(t, err)
		fresh, err = s.OpenLog(replicaAt(9, emptyPosition()))
		require.NoError(t, err)
		fresh.OnForeign(func(err error) { t.Error("told: ", err) })
	}
	_, err = late.ReadAux(100)
	require.ErrorIs(t, err, storage.ErrLogClosed)
	require.NoError(t, fresh.Append(ownEntries()))
	require.NoError(t, fresh.Sync())
	requireLog(t, fresh, ownEntries())
	require.NoError(t, fresh.Close())
}

// markerReadFS calls looked, once, when a marker has been read.
type markerReadFS struct {
	*simfs.FS
	looked func()
}

func (l *markerReadFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := l.FS.Open(path, opts...)
	if err != nil || l.looked == nil || !strings.HasSuffix(path, "/INCARNATION") {
		return f, err
	}
	looked := l.looked
	l.looked = nil
	return markerReadFile{f, looked}, nil
}

type markerReadFile struct {
	vfs.File
	looked func()
}

func (f markerReadFile) Close() error {
	f.looked()
	return f.File.Close()
}

// requireRestored restores the lost log of replica 7, as if from another replica.
func requireRestored(t *testing.T, s *storage.Store, lost *storage.Log) {
	st := replicaAt(7, lost.Position())
	require.NoError(t, s.WriteRound([]storage.Frame{{Kind: storage.FrameCreated, Group: 3, Replica: 7, Begin: &storage.Begin{Dir: st.Dir, Index: 1, Term: 1}}}))
	entries := ownEntries()
	src := source(t, entries)
	st, err := bootstrap(s, st, src, entries[len(entries)-1].Index, nil)
	require.NoError(t, err)
	l, err := s.OpenLog(st)
	require.NoError(t, err)
	requireLog(t, l, entries)
	require.NoError(t, l.Close())
}

// Syncing a log after its directory was replaced writes no index file into the replacement.
//
// Property: I3
func TestASyncLeavesNothingInAnotherDirectory(t *testing.T) {
	for name := range swaps {
		t.Run(name, func(t *testing.T) {
			fs := simfs.New(1)
			s, l := withWaypoints(t, fs)
			defer s.Close()
			rel := "topics/orders@" + testIncarnation.String()
			swap(t, fs, name)
			before := contents(t, fs, "/node/"+rel)
			require.ErrorIs(t, l.Sync(), storage.ErrLogClosed)
			require.Equal(t, before, contents(t, fs, "/node/"+rel))
			require.ErrorIs(t, l.Close(), storage.ErrLogClosed)
		})
	}
	fs := simfs.New(1)
	s, l := withWaypoints(t, fs)
	defer s.Close()
	require.NoError(t, l.Close())
	found := 0
	for file := range contents(t, fs, "/node/topics") {
		if strings.HasSuffix(file, ".idx") {
			found++
		}
	}
	require.Positive(t, found, "in its own directory it has an index")
}

// withWaypoints is a store with an open log that has waypoints which are not in its
// index file yet.
func withWaypoints(t *testing.T, fs *simfs.FS) (*storage.Store, *storage.Log) {
	cfg := logConfig(fs)
	cfg.SegmentSize = 1 << 20
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	l := openLog(t, s, emptyPosition())
	require.NoError(t, l.Append(history(1, 80, 6000)))
	return s, l
}

// If the directory was replaced before the start, no log opens and nothing changes.
//
// Property: I3
func TestADirectoryThatIsAnotherIsNotOpened(t *testing.T) {
	for name, how := range swaps {
		fs := simfs.New(1)
		s := openStore(t, fs)
		l := openLog(t, s, emptyPosition())
		require.NoError(t, l.Append(ownEntries()))
		require.NoError(t, l.Close())
		require.NoError(t, s.Close())
		swap(t, fs, name)
		rel := "topics/orders@" + testIncarnation.String()
		before := contents(t, fs, "/node/"+rel)
		s = openStore(t, fs)
		_, err := s.OpenLog(replicaAt(7, l.Position()))
		var marker *storage.MarkerError
		require.ErrorAs(t, err, &marker, name)
		require.Equal(t, how.kind, marker.Kind, name)
		_, err = s.OpenDamagedLog(replicaAt(8, l.Position()))
		require.ErrorAs(t, err, &marker, name)
		_, err = s.CreateTopicDir("orders", testIncarnation)
		require.ErrorAs(t, err, &marker, name)
		_, err = s.StageLog(replicaAt(7, l.Position()), 5, storage.LogStart{})
		require.ErrorAs(t, err, &marker, name)
		require.ErrorAs(t, s.CheckTopicDir(rel), &marker, name)
		require.Equal(t, before, contents(t, fs, "/node/"+rel), name)
		require.NoError(t, s.Close())
	}
}

// If a node stops while copying a lost log, the next open reports it as lost, not as partly
// corrupt.
//
// Property: S4
func TestALostLogIsLostUntilItsCopyIsThere(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	l := openLog(t, s, emptyPosition())
	require.NoError(t, l.Append(ownEntries()))
	require.NoError(t, l.Close())
	require.NoError(t, s.Close())
	st := replicaAt(7, l.Position())
	require.NoError(t, fs.RemoveAll("/node/"+st.Dir))
	for round := range uint64(2) {
		s = openStore(t, fs)
		_, err := s.OpenLog(st)
		require.ErrorIs(t, err, storage.ErrLogLost)
		_, err = s.OpenDamagedLog(st)
		require.ErrorIs(t, err, storage.ErrLogLost)
		src := source(t, ownEntries())
		staged, err := s.StageLog(st, testReset+round, src.Start())
		require.NoError(t, err)
		require.NoError(t, copyFrames(src, staged, 40, 1<<10))
		fs = fs.Crash(simfs.Kill)
		require.NotEmpty(t, contents(t, fs, "/node/"+st.Dir))
	}
}

// An unreadable marker fails the call but not the log.
//
// Property: I3, S5
func TestAMarkerThatCannotBeReadIsNotAnothers(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	defer s.Close()
	long := history(1, 400, 300)
	l := openLog(t, s, emptyPosition())
	require.NoError(t, l.Append(long))
	require.NoError(t, l.Sync())
	fs.SetHook(failNth(1, errDisk, func(op simfs.Op) bool { return strings.HasSuffix(op.Path, "/INCARNATION") }))
	_, err := l.ReadAt(0, 1<<20, nil)
	require.ErrorIs(t, err, errDisk)
	require.NotErrorIs(t, err, storage.ErrLogClosed)
	fs.SetHook(nil)
	rel := "topics/orders@" + testIncarnation.String()
	whole := storage.EncodeMarker("orders", testIncarnation)
	newer := bytes.Replace(whole[:len(whole)-16], []byte("topic 1"), []byte("topic 2"), 1)
	writeFile(t, fs, "/node/"+rel+"/INCARNATION", storage.SealText(newer))
	require.ErrorContains(t, s.CheckTopicDir(rel), "newer release")
	writeFile(t, fs, "/node/"+rel+"/INCARNATION", whole)
	requireLog(t, l, long)
	require.NoError(t, l.Close())
}

// Topic names and quarantine names cannot collide.
//
// Property: I3
func TestNoTopicIsCalledLikeOneInQuarantine(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	defer s.Close()
	base := "orders@" + testIncarnation.String()
	for _, name := range []string{base, base + "~1", "orders~1", "~orders", base + ".0.7"} {
		_, err := s.CreateTopicDir(name, otherIncarnation)
		var refused *storage.NameError
		require.ErrorAs(t, err, &refused, name)
	}
	for n, name := range []string{base + "~1", base + ".0.7", base + ".0.7~1"} {
		require.NoError(t, fs.MkdirAll("/node/topics/"+name, 0o755))
		dirs, err := s.TopicDirs()
		require.NoError(t, err)
		require.Len(t, dirs, 1)
		require.Empty(t, dirs[0].Name)
		var marker *storage.MarkerError
		require.ErrorAs(t, dirs[0].Foreign, &marker)
		require.Equal(t, storage.ReasonMisnamed, marker.Kind)
		require.NoError(t, s.QuarantineTopic(dirs[0], storage.Reason{Kind: storage.ReasonMisnamed}))
		all, err := s.Quarantined()
		require.NoError(t, err)
		require.Len(t, all, n+1, fmt.Sprint(name, ": the names do not collide"))
	}
}

// A checkpoint does not count a disowned log as synced, whether it is open or closed.
//
// Property: I3, S1
func TestACheckpointDoesNotCountADisownedLog(t *testing.T) {
	for _, closes := range []bool{false, true} {
		fs := simfs.New(1)
		s := openStore(t, fs)
		rel, err := s.CreateTopicDir("orders", testIncarnation)
		require.NoError(t, err)
		st := replicaAt(7, emptyPosition())
		st.Hard = storage.HardState{Term: 1, Commit: 3}
		entries := []storage.Entry{entry(2, 1, "a"), entry(3, 1, "b")}
		require.NoError(t, s.WriteRound([]storage.Frame{
			{Kind: storage.FrameCreated, Group: 3, Replica: 7, Begin: &storage.Begin{Dir: st.Dir, Index: 1, Term: 1}},
			{Kind: storage.FrameAppend, Group: 3, Replica: 7, Hard: st.Hard, Entries: entries},
		}))
		l, err := s.OpenLog(st)
		require.NoError(t, err)
		for i := range entries {
			require.NoError(t, l.Append([]storage.LogEntry{{Entry: entries[i], Verdict: storage.VerdictControl}}))
		}
		require.NoError(t, fs.Rename("/node/"+rel, "/elsewhere"))
		var marker *storage.MarkerError
		require.ErrorAs(t, s.CheckTopicDir(rel), &marker)
		st.Log = l.Position()
		if closes {
			require.ErrorIs(t, l.Close(), storage.ErrLogClosed)
		}
		generation, err := s.Rotate([]storage.ReplicaState{st}, nil)
		require.NoError(t, err)
		var failed *storage.LogsFailedError
		require.ErrorAs(t, s.Checkpoint(generation, []storage.ReplicaState{st}), &failed)
		require.Equal(t, []storage.ReplicaID{7}, failed.Replicas)
		after := openStore(t, fs.Crash(simfs.Strict))
		got := onlyReplica(t, after)
		require.Equal(t, emptyPosition(), got.Log)
		require.Equal(t, entries, got.Tail)
		_, err = after.CreateTopicDir("orders", testIncarnation)
		require.NoError(t, err)
		l, err = after.OpenLog(got)
		require.NoError(t, err, "all of it is in the journal")
		require.NoError(t, l.Close())
		require.NoError(t, after.Close())
		require.NoError(t, s.Close())
	}
}
