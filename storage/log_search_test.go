package storage_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sort"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

const (
	frameHeaderSize = 52
	keySize         = 8
)

// A keyedLog is a log whose payloads begin with a key: the base offset of their frame.
type keyedLog struct {
	*storage.Log
	t     *testing.T
	fs    *simfs.FS
	store *storage.Store
	bases []storage.Offset // of the frames with records
	read  atomic.Int64     // bytes, from files
}

func newKeyedLog(t *testing.T, segmentSize int64) *keyedLog {
	l := &keyedLog{t: t, fs: simfs.New(1)}
	l.fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRead {
			l.read.Add(op.Length)
		}
		return nil
	})

	cfg := logConfig(l.fs)
	cfg.SegmentSize = segmentSize
	store, err := storage.Open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { store.Close() })

	l.store = store
	l.Log = openLog(t, store, emptyPosition())
	return l
}

// add appends a frame with a number of records, which may be 0.
func (l *keyedLog) add(records uint32, size int) {
	e := storage.LogEntry{
		Entry:      storage.Entry{Index: l.Position().LastIndex + 1, Term: 1, Data: make([]byte, size)},
		Verdict:    storage.VerdictControl,
		BaseOffset: l.NextOffset(),
		Count:      records,
	}
	if records > 0 {
		e.Verdict = storage.VerdictData
		binary.BigEndian.PutUint64(e.Data, uint64(e.BaseOffset))
		l.bases = append(l.bases, e.BaseOffset)
	}
	require.NoError(l.t, l.Append([]storage.LogEntry{e}))
}

// reopen leaves no frame in memory.
func (l *keyedLog) reopen() {
	pos := l.Position()
	require.NoError(l.t, l.Close())

	var err error
	l.Log, err = l.store.OpenLog(replicaAt(7, pos))
	require.NoError(l.t, err)
}

func (l *keyedLog) search(start, end, key storage.Offset) (storage.Offset, error) {
	return l.Search(start, end, keySize, func(payload []byte) bool { return binary.BigEndian.Uint64(payload) >= uint64(key) })
}

func TestSearchFindsTheFirstFrameInAnyRange(t *testing.T) {
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 1))
		l := newKeyedLog(t, []int64{testSegment, 512 << 10}[seed%2])
		for range 300 {
			size := keySize + rng.IntN([]int{10, 300, 6000, 100 << 10}[min(rng.IntN(40)/13, 3)])
			l.add(uint32(rng.IntN(4)), size)
		}
		if seed >= 3 {
			l.reopen()
		}

		for range 300 {
			end := storage.Offset(rng.Int64N(int64(l.NextOffset()) + 1))
			start := storage.Offset(rng.Int64N(int64(end) + 1))
			key := storage.Offset(rng.Int64N(int64(l.NextOffset()) + 1))

			want := end
			if i := sort.Search(len(l.bases), func(i int) bool { return l.bases[i] >= key }); i < len(l.bases) {
				want = min(end, max(start, l.bases[i]))
			}
			got, err := l.search(start, end, key)
			require.NoError(t, err)
			require.Equal(t, want, got, "seed %d: key %d in [%d, %d)", seed, key, start, end)
		}
	}
}

func TestSearchReadsOnlyTwoFramesInFull(t *testing.T) {
	const probes = 8 * 4 << 10 // the first page of a frame, for each halving
	for _, c := range []struct {
		frames, size int
		most         int64
	}{
		{frames: 32, size: 128 << 10, most: probes + 2*(128<<10+frameHeaderSize)},
		{frames: 8000, size: 200, most: probes + 4*(68<<10)}, // four walks from one sparse index entry to the next
	} {
		l := newKeyedLog(t, 1<<20)
		for range c.frames {
			l.add(10, c.size)
		}
		l.reopen()

		for i := 0; i < c.frames; i += c.frames/32 + 1 {
			l.read.Store(0)
			got, err := l.search(0, l.NextOffset(), l.bases[i])
			require.NoError(t, err)
			require.Equal(t, l.bases[i], got)
			require.LessOrEqual(t, l.read.Load(), c.most, "frame %d of %d", i, c.frames)
		}
	}
}

// A search and the read that follows cost about as much as a read by offset, and the two frames that are verified.
func TestASearchWalksNoMoreThanAReadByOffset(t *testing.T) {
	const seeks = 40
	for _, size := range []int{200, 5000, 128 << 10} {
		l := newKeyedLog(t, 1<<20)
		for i := range (8 << 20) / size {
			l.add(10, size)
			if i%3 == 0 {
				l.add(0, keySize)
			}
		}

		bytesPerSeek := func(find func(storage.Offset) storage.Offset) int64 {
			l.reopen()
			l.read.Store(0)
			for i := range seeks {
				want := l.bases[(i*17%seeks)*len(l.bases)/seeks]
				read, err := l.ReadAt(find(want), 1, nil)
				require.NoError(t, err)
				require.Equal(t, want, read.Frames[0].BaseOffset)
			}
			return l.read.Load() / seeks
		}

		byOffset := bytesPerSeek(func(at storage.Offset) storage.Offset { return at })
		byKey := bytesPerSeek(func(key storage.Offset) storage.Offset {
			at, err := l.search(0, l.NextOffset(), key)
			require.NoError(t, err)
			return at
		})

		t.Logf("frames of %d bytes: %d bytes by offset, %d by key", size, byOffset, byKey)
		verified := 2 * int64(max(size+frameHeaderSize, 4<<10))
		assert.Less(t, byKey, byOffset*5/4+verified, "frames of %d bytes", size)
	}
}

func TestACorruptKeyDoesNotMisleadASearch(t *testing.T) {
	const frames, size = 12, 100
	l := newKeyedLog(t, testSegment)
	for range frames {
		l.add(1, size)
	}
	l.reopen()
	path := fmt.Sprintf("/node/%s/%020d-%020d.seg", replicaAt(7, emptyPosition()).Dir, 2, 0)

	for corrupt := range int64(frames) {
		for bit := range uint(4) {
			lowestByte := corrupt*(frameHeaderSize+size) + frameHeaderSize + keySize - 1
			require.NoError(t, l.fs.Flip(path, lowestByte, bit))
			for key := range storage.Offset(frames + 1) {
				if got, err := l.search(0, frames, key); err == nil {
					require.Equal(t, key, got, "bit %d of frame %d", bit, corrupt)
				} else {
					require.ErrorAs(t, err, new(*storage.DamageError))
				}
			}
			require.NoError(t, l.fs.Flip(path, lowestByte, bit))
		}
	}
}
