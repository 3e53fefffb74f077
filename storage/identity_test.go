package storage_test

import (
	"testing"

	"github.com/cockroachdb/errors/oserror"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func adopted(id storage.Identity) storage.Identity {
	id.ClusterID, id.Epoch, id.Node, id.Genesis = storage.ClusterID{5, 6}, 2, 3, []byte("genesis \x00\n")
	return id
}

func TestIdentityBeginsWithANonce(t *testing.T) {
	fs := simfs.New(1)
	s := openStore(t, fs)
	require.True(t, s.Fresh())
	id := s.Identity()
	require.False(t, id.Nonce.IsZero())
	require.Equal(t, storage.Identity{Nonce: id.Nonce, Name: "n", Cluster: "c"}, id)

	fs = fs.Crash(simfs.Strict)
	require.NoError(t, s.Close())
	s = openStore(t, fs)
	require.False(t, s.Fresh())
	require.Equal(t, id, s.Identity())

	require.NoError(t, s.SetIdentity(adopted(id)))
	require.Equal(t, adopted(id), s.Identity())
	fs = fs.Crash(simfs.Strict)
	require.NoError(t, s.Close())
	s = openStore(t, fs)
	require.Equal(t, adopted(id), s.Identity())

	for field, change := range map[string]func(*storage.Identity){
		"nonce":        func(id *storage.Identity) { id.Nonce[0]++ },
		"node name":    func(id *storage.Identity) { id.Name = "x" },
		"cluster name": func(id *storage.Identity) { id.Cluster = "x" },
	} {
		other := adopted(id)
		change(&other)
		var wrong *storage.IdentityError
		require.ErrorAs(t, s.SetIdentity(other), &wrong)
		require.Equal(t, field, wrong.Field)
	}
	require.NoError(t, s.Close())
}

func TestOpenRefusesAnothersDirectory(t *testing.T) {
	fs := simfs.New(1)
	require.NoError(t, openStore(t, fs).Close())
	var wrong *storage.IdentityError
	cfg := logConfig(fs)
	cfg.Name = "m"
	_, err := storage.Open(cfg)
	require.ErrorAs(t, err, &wrong)
	require.Equal(t, storage.IdentityError{Path: "/node/IDENTITY", Field: "node name", Have: "n", Want: "m"}, *wrong)
	cfg = logConfig(fs)
	cfg.Cluster = "d"
	_, err = storage.Open(cfg)
	require.ErrorAs(t, err, &wrong)
	require.Equal(t, storage.IdentityError{Path: "/node/IDENTITY", Field: "cluster name", Have: "c", Want: "d"}, *wrong)

	old := fileBytes(t, fs, "/node/IDENTITY")
	writeFile(t, fs, "/node/IDENTITY", []byte("stele identity 3\nwho knows\n"))
	_, err = storage.Open(logConfig(fs))
	require.ErrorAs(t, err, &wrong)
	require.Equal(t, "format version", wrong.Field)
	require.Equal(t, "3", wrong.Have)
	writeFile(t, fs, "/node/IDENTITY", old)

	writeFile(t, fs, "/node/FORMAT", []byte("stele directory 2\nwho knows\n"))
	var newer *storage.FormatError
	_, err = storage.Open(logConfig(fs))
	require.ErrorAs(t, err, &newer)
	writeFile(t, fs, "/node/FORMAT", storage.EncodeFormat())
	require.NoError(t, openStore(t, fs).Close(), "nothing stays locked")
}

func TestOpenRefusesADamagedIdentity(t *testing.T) {
	for _, file := range []string{"/node/IDENTITY", "/node/FORMAT"} {
		fs := simfs.New(1)
		require.NoError(t, openStore(t, fs).Close())
		whole := fileBytes(t, fs, file)
		var damage *storage.DamageError
		for i := range whole {
			require.NoError(t, fs.Flip(file, int64(i), uint(i%8)))
			_, err := storage.Open(logConfig(fs))
			if i < len("stele identity 1") && err != nil {
				require.Error(t, err) // looks like another version
			} else {
				require.ErrorAs(t, err, &damage, "byte %d", i)
			}
			require.NoError(t, fs.Flip(file, int64(i), uint(i%8)))
		}
		require.NoError(t, fs.Remove(file))
		_, err := storage.Open(logConfig(fs))
		require.ErrorAs(t, err, &damage, "a directory that lost it is not a fresh one")
		require.Equal(t, file, damage.Path)
	}
}

// A directory with only a lock and temporary files counts as empty.
//
// Property: D5
func TestEmptinessIsJudgedBeforeAnythingIsMade(t *testing.T) {
	fs := simfs.New(1)
	require.NoError(t, fs.MkdirAll("/node", 0o755))
	for _, name := range []string{"LOCK", "IDENTITY.tmp", "FORMAT.tmp"} {
		writeFile(t, fs, "/node/"+name, []byte("torn"))
	}
	s := openStore(t, fs)
	require.True(t, s.Fresh())
	require.NoError(t, s.Close())

	require.NoError(t, fs.RemoveAll("/node/FORMAT"))
	require.NoError(t, fs.RemoveAll("/node/IDENTITY"))
	_, err := storage.Open(logConfig(fs))
	var damage *storage.DamageError
	require.ErrorAs(t, err, &damage, "it has a journal: it was not a stranger's")
	for _, name := range []string{"FORMAT", "IDENTITY"} {
		_, err := fs.Stat("/node/" + name)
		require.ErrorIs(t, err, oserror.ErrNotExist, "nothing was made there")
	}
}

// After a crash at any point of the first Open, the next one initializes the directory or finds
// it initialized. It never reports corruption.
//
// Property: D5
func TestTheFirstOpenDiesAtAnyMoment(t *testing.T) {
	for _, survival := range []simfs.Survival{simfs.Strict, simfs.Kill, simfs.Random} {
		fresh := map[bool]int{}
		for k, done := int64(1), false; !done; k++ {
			fs := simfs.New(uint64(k))
			fs.SetHook(simfs.CrashAt(k))
			s, err := storage.Open(logConfig(fs))
			if done = err == nil; done {
				_ = s.Close()
			}
			s = openStore(t, fs.Crash(survival))
			fresh[s.Fresh()]++
			require.False(t, s.Identity().Nonce.IsZero())
			require.NoError(t, s.Close())
		}
		require.Greater(t, fresh[true], 3, "it was empty")
		require.Positive(t, fresh[false], "it had begun")
	}
}

// An unrelated directory is not reported as corrupt, and is left unchanged.
func TestAForeignDirectoryIsLeftAlone(t *testing.T) {
	for name, fs := range map[string]storage.FS{"memory": simfs.New(1), "disk": storage.DiskFS()} {
		cfg := logConfig(fs)
		cfg.Dir = t.TempDir()
		require.NoError(t, fs.MkdirAll(fs.PathJoin(cfg.Dir, "photos"), 0o755))
		writeFile(t, fs, fs.PathJoin(cfg.Dir, "notes.txt"), []byte("mine"))
		_, err := storage.Open(cfg)
		var foreign *storage.ForeignError
		require.ErrorAs(t, err, &foreign, name)
		require.Equal(t, storage.ForeignError{Dir: cfg.Dir, Entry: "notes.txt"}, *foreign)
		require.ErrorContains(t, err, "not empty and not a Stele directory")
		names, err := fs.List(cfg.Dir)
		require.NoError(t, err)
		require.ElementsMatch(t, []string{"notes.txt", "photos"}, names, name)
	}
}

// A node's first write waits for each of these syncs. A later Open cannot trust what it reads, and syncs that again.
func TestTheSyncsOfAnOpen(t *testing.T) {
	fs := simfs.New(1)
	syncs := 0
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync || op.Kind == simfs.OpSyncDir {
			syncs++
		}
		return nil
	})

	require.NoError(t, openStore(t, fs).Close())
	require.Equal(t, 16, syncs, "in a new directory")

	syncs = 0
	require.NoError(t, openStore(t, fs).Close())
	require.Equal(t, 9, syncs, "in the same directory again, with a journal file to reuse")
}

func TestADirectoryIsOpenOnce(t *testing.T) {
	for name, fs := range map[string]storage.FS{"memory": simfs.New(1), "disk": storage.DiskFS()} {
		cfg := logConfig(fs)
		cfg.Dir = t.TempDir()
		s, err := storage.Open(cfg)
		require.NoError(t, err, name)
		_, err = storage.Open(cfg)
		require.ErrorIs(t, err, storage.ErrLocked, name)
		require.ErrorContains(t, err, cfg.Dir)
		require.NoError(t, s.Close())
		s, err = storage.Open(cfg)
		require.NoError(t, err, name)
		require.NoError(t, s.Close())
	}
}

// After a power loss during the first Open or SetIdentity, the directory opens and completed
// calls are durable.
//
// Property: S8
func TestIdentitySurvivesACrashAtEveryOperation(t *testing.T) {
	for at := int64(1); ; at++ {
		fs := simfs.New(uint64(at))
		fs.SetHook(simfs.CrashAt(at))
		var opened, set *storage.Identity
		s, err := storage.Open(logConfig(fs))
		if err == nil {
			id := s.Identity()
			opened = &id
			if err = s.SetIdentity(adopted(id)); err == nil {
				id = adopted(id)
				set = &id
			}
		}
		for _, survival := range []simfs.Survival{simfs.Strict, simfs.Random, simfs.Random, simfs.Random, simfs.Kill} {
			after, err := storage.Open(logConfig(fs.Crash(survival)))
			require.NoError(t, err, "crash at %d, survival %d", at, survival)
			if opened != nil {
				require.False(t, after.Fresh())
				require.Equal(t, opened.Nonce, after.Identity().Nonce)
			}
			if set != nil {
				require.Equal(t, *set, after.Identity())
			}
			require.NoError(t, after.Close())
		}
		if s != nil {
			require.NoError(t, s.Close())
		}
		if err == nil {
			require.Greater(t, at, int64(20))
			return
		}
	}
}
