package messageid

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/storage"
)

func digests(ids ...any) (all []Digest) {
	for _, id := range ids {
		all = append(all, DigestOf(fmt.Append(nil, id)))
	}
	return all
}

func TestResults(t *testing.T) {
	var s State
	write := Terms{Window: 1000, Partitions: 1, Writer: 1, Limit: 4}
	require.Nil(t, s.Admit(write, digests("a", "b"), 100, 10))
	require.Equal(t, Results{{Appended, 10}, {Appended, 11}, {Duplicate, 10}}, s.Admit(write, digests("a", "b", "a"), 100, 12), "a resend")

	write.Writer = 2
	got := s.Admit(write, digests("c", "b", "c", "d", "e", "e"), 200, 12)
	require.Equal(t, Results{{New, 0}, {Duplicate, 11}, {Repeat, 0}, {New, 0}, {Full, 0}, {Full, 0}}, got)
	require.Equal(t, 2, s.Len(), "a refused batch leaves no IDs")
	got[0], got[3] = Result{Appended, 12}, Result{Appended, 13}
	got.Resolve()
	require.Equal(t, Result{Duplicate, 12}, got[2])

	probe := Terms{Mode: Probe, Window: 1000, Partitions: 2, Writer: 3, Now: 1100}
	require.Nil(t, s.Check(probe, digests("a")), "the fence needs an entry")
	require.Equal(t, Results{{Duplicate, 10}, {Absent, 0}}, s.Admit(probe, digests("a", "c"), 1100, 12))
	require.Equal(t, Results{{Duplicate, 10}, {Fenced, 0}}, s.Admit(write, digests("a", "c"), 1100, 12))
	write.Partitions = 2
	require.Nil(t, s.Admit(write, digests("c"), 1100, 12))
	probe.Now++
	require.Equal(t, Results{{Cleared, 0}, {Duplicate, 12}}, s.Check(probe, digests("a", "c")))

	require.Nil(t, s.ExpireDue(1101, 4), "the next write frees some IDs")
	require.NotNil(t, s.ExpireDue(1101, 3), "unless the partition is full")
	_, err := s.Apply(ext.Entry{}, s.ExpireDue(2101, 4))
	require.NoError(t, err)
	require.Zero(t, s.Len())
	require.False(t, s.IsEmpty(), "the fence stays")
}

// The state agrees with a map, through growth, expiry, rewinds and snapshots.
func TestAgainstModel(t *testing.T) {
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s, model := new(State), map[Digest]entry{}
		var next storage.Offset
		now, fresh := int64(1e6), 0
		for step := range 600 {
			now += rng.Int64N(10)
			terms := Terms{Window: []uint32{50, 800, 300}[step/100%3], Writer: uint32(step), Limit: MaxLimit, Now: now}
			for id, e := range model {
				if e.stamp+int64(terms.Window) < now {
					delete(model, id)
				}
			}
			var ids []Digest
			for range 1 + rng.IntN(60) {
				fresh++
				ids = append(ids, digests(fresh)...)
			}
			var want Results
			if rng.IntN(3) == 0 && fresh > len(ids) {
				ids[0] = digests(fresh - len(ids) - rng.IntN(min(fresh-len(ids), 4000)))[0]
				if e, ok := model[ids[0]]; ok {
					want = slices.Repeat(Results{{Status: New}}, len(ids))
					want[0] = Result{Duplicate, e.offset}
				}
			}
			require.Equal(t, want, s.Check(terms, ids), "seed %d, step %d", seed, step)
			require.Equal(t, want, s.Admit(terms, ids, now, next), "seed %d, step %d", seed, step)
			for i := 0; want == nil && i < len(ids); i++ {
				model[ids[i]] = entry{offset: next, stamp: now}
				next++
			}
			require.Equal(t, len(model), s.Len())
			switch rng.IntN(60) {
			case 0:
				m, err := Decode(s.Append(nil))
				require.NoError(t, err)
				require.Equal(t, s.Append(nil), m.Append(nil))
				s = m.(*State)
			case 1:
				now -= 20
				s.Rewind(now)
				for id, e := range model {
					model[id] = entry{offset: e.offset, stamp: min(e.stamp, now)}
				}
			case 2, 3, 4:
				for id, e := range model {
					if at := s.ids.find(id); at < 0 || s.ids.at(at).offset != e.offset {
						t.Fatalf("seed %d, step %d: the ID at offset %d is entry %d", seed, step, e.offset, at)
					}
				}
			}
		}
	}
}

// With a stream of IDs that just fits the limit, none is refused and each takes at most
// the 56 bytes that the manual states. The worst encoding fits a snapshot.
func TestSizeAtTheLimit(t *testing.T) {
	limit := longtest.Pick(1<<16, 4<<20)
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	before := heap()
	s := new(State)
	for i := range int64(limit + limit/2) {
		terms := Terms{Window: uint32(limit - 1), Writer: uint32(i), Limit: uint32(limit), Now: i}
		id := Digest{byte(i), byte(i >> 8), byte(i >> 16)}
		if results := s.Admit(terms, []Digest{id}, i, storage.Offset(i)<<24); results != nil {
			t.Fatalf("ID %d: %v", i, results[0])
		}
	}
	perID := (heap() - before) / s.Len()
	t.Logf("%d IDs take %d bytes each", s.Len(), perID)
	require.Equal(t, limit, s.Len())
	require.LessOrEqual(t, perID, 56)
	require.Less(t, (len(s.Append(nil))/limit+1)*MaxLimit, storage.MaxAux-3*ext.MaxState)
}

func samples() [][]byte {
	var s State
	terms := Terms{Write, 60_000, 3, 0xa1b2c3d4, 300, 1 << 40}
	s.Admit(terms, digests("a", "b"), 1<<40, 7)
	s.Admit(terms, digests("c"), 1<<40+5, 300)
	s.Admit(Terms{Mode: Probe, Window: 60_000, Partitions: 4}, digests("d"), 1<<40+5, 301)
	return [][]byte{terms.Append(nil), encodeExpire(1 << 40), Results{{Duplicate, 300}, {Fenced, 0}}.Append(nil), s.Append(nil)}
}

func TestGoldenFormats(t *testing.T) {
	want, err := os.ReadFile("testdata/formats-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n", samples()), "a changed format needs a new version")
}

func FuzzFormats(f *testing.F) {
	for _, b := range samples() {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if terms, err := DecodeTerms(data); err == nil {
			require.Equal(t, data, terms.Append(nil))
		}
		if results, err := DecodeResults(data); err == nil {
			require.Equal(t, string(data), string(results.Append(nil)))
		}
		m, err := Decode(data)
		if err != nil {
			m = new(State)
		}
		m.(*State).Admit(Terms{Mode: Probe, Now: 1 << 40}, digests("a"), 0, 0)
		_, _ = m.Apply(ext.Entry{}, data)
		again, err := Decode(m.Append(nil))
		require.NoError(t, err)
		require.Equal(t, m.Append(nil), again.Append(nil))
	})
}
