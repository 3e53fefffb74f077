package storage_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// growingReserve has ballast files of 256 KiB, one for each 64 KiB of use.
const (
	growingReserve = 4 * mib
	growingPiece   = growingReserve / 16
)

// grower writes entries for one replica of a store whose files grow with use.
type grower struct {
	*storage.Store
	t     *testing.T
	last  storage.Index
	woken int
}

func openGrower(t *testing.T, fs *simfs.FS) *grower {
	g := &grower{t: t}
	cfg := testConfig(fs)
	cfg.JournalFileSize, cfg.GrowJournal = 16*mib, true
	cfg.Reserve, cfg.GrowBallast, cfg.OnFull = growingReserve, true, func() { g.woken++ }
	var err error
	g.Store, err = storage.Open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, g.Close()) })
	if len(g.Replicas()) == 0 {
		require.NoError(t, g.WriteRound([]storage.Frame{{Kind: storage.FrameCreated, Group: 1, Replica: 1, Begin: &storage.Begin{Dir: "log"}}}))
	}
	return g
}

func (g *grower) write(size int64) {
	g.last++
	require.NoError(g.t, g.WriteRound([]storage.Frame{{
		Kind: storage.FrameAppend, Group: 1, Replica: 1, Hard: storage.HardState{Term: 1},
		Entries: []storage.Entry{{Index: g.last, Term: 1, Data: make([]byte, size)}},
	}}))
}

func TestBallastGrowsWithUse(t *testing.T) {
	fs := simfs.New(1)
	g := openGrower(t, fs)
	require.Equal(t, growingPiece, space(t, g.Store).Ballast)
	require.Equal(t, growingPiece, space(t, g.Store).Ballast)
	require.Zero(t, g.woken)

	g.write(128 << 10)
	require.Equal(t, 1, g.woken)
	require.Equal(t, 2*growingPiece, g.BackedReserve(growingReserve), "only files that exist count")
	require.Equal(t, 3*growingPiece, space(t, g.Store).Ballast)
	require.Equal(t, 6*growingPiece, g.BackedReserve(growingReserve))

	// It grows on a disk that is already low, and for files other than logs.
	fs.SetSize(used(t, fs) + 4*growingPiece)
	f, err := g.FS().Create("/node/other", "")
	require.NoError(t, err)
	_, err = f.Write(make([]byte, 64<<10))
	require.NoError(t, err)
	require.NoError(t, f.Close())
	sp := space(t, g.Store)
	require.True(t, sp.Low)
	require.Equal(t, 4*growingPiece, sp.Ballast)

	fs.SetSize(used(t, fs))
	require.Equal(t, 4*growingPiece/8*7, space(t, g.Store).Ballast)
	require.Equal(t, 8*growingPiece, g.BackedReserve(growingReserve), "released files count")

	fs.SetSize(0)
	g.write(mib)
	sp = space(t, g.Store)
	require.False(t, sp.Low)
	require.Equal(t, growingReserve/2, sp.Ballast)
	require.Equal(t, growingReserve, g.BackedReserve(growingReserve))
}

func TestGrowingBallastAfterARestart(t *testing.T) {
	fs := simfs.New(1)
	require.NoError(t, openWithReserve(t, fs, nil).Close())
	g := openGrower(t, fs)
	require.Equal(t, growingReserve/2, space(t, g.Store).Ballast, "a full ballast is kept")
	g.write(4 * mib)
	require.NoError(t, g.Close())

	require.NoError(t, fs.RemoveAll("/node/reserve"))
	g = openGrower(t, fs)
	require.Equal(t, growingReserve, g.BackedReserve(growingReserve))
	require.Equal(t, growingReserve/2, space(t, g.Store).Ballast, "a lost one is rebuilt for the data held")
}

func TestJournalGrowsWithUse(t *testing.T) {
	g := openGrower(t, simfs.New(1))
	for _, want := range []bool{false, true, true, false, false} {
		g.write(mib)
		require.Equal(t, want, g.NeedsRotation(), "after %d MiB", g.last)
	}
	g.write(11 * mib)
	require.True(t, g.NeedsRotation(), "JournalFileSize is the limit")
}

func TestJournalStaysWithinASmallBallast(t *testing.T) {
	fs := simfs.New(1)
	cfg := testConfig(fs)
	cfg.JournalFileSize, cfg.Reserve, cfg.GrowBallast = 16*mib, growingReserve, true
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	defer s.Close()
	for range 2 * mib / 4096 {
		require.NoError(t, s.WriteRound(nil))
	}
	require.False(t, space(t, s).Low)
	require.False(t, s.NeedsRotation())
	fs.SetSize(used(t, fs))
	require.True(t, space(t, s).Low)
	require.True(t, s.NeedsRotation())
}

// Under churn the journal ends at three files of a 32nd of the space that is left, and gives
// space back as the disk fills.
func TestJournalFitsTheDisk(t *testing.T) {
	fs := simfs.New(1)
	cfg := testConfig(fs)
	cfg.JournalFileSize, cfg.GrowJournal = 128*mib, true
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	defer s.Close()
	var replicas storage.ReplicaID
	churn := func(left int64, rotations int) (journal int64) {
		for range rotations {
			fs.SetSize(used(t, fs) + left)
			space(t, s)
			replicas++
			replica := storage.Frame{Kind: storage.FrameCreated, Group: 1, Replica: replicas, Begin: &storage.Begin{Dir: "log"}}
			require.NoError(t, s.WriteRound([]storage.Frame{replica}))
			for index := storage.Index(1); !s.NeedsRotation(); index++ {
				require.Less(t, index, storage.Index(100))
				require.NoError(t, s.WriteRound([]storage.Frame{{
					Kind: storage.FrameAppend, Group: 1, Replica: replicas, Hard: storage.HardState{Term: 1},
					Entries: []storage.Entry{{Index: index, Term: 1, Data: make([]byte, mib/4)}},
				}}))
			}
			require.NoError(t, s.WriteRound([]storage.Frame{{Kind: storage.FrameDestroyed, Group: 1, Replica: replicas}}))
			generation, err := s.Rotate(nil, nil)
			require.NoError(t, err)
			require.NoError(t, s.Checkpoint(generation, nil))
		}
		return used(t, fs)
	}
	require.InDelta(t, 3*5*mib, churn(160*mib, 6), float64(mib))
	require.InDelta(t, 3*2*mib, churn(64*mib, 6), float64(mib))
}
