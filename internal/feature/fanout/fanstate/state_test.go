package fanstate

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

var (
	rewrite = flag.Bool("rewrite", false, "rewrite the golden files")
	seeds   = flag.Uint64("seeds", 20, "number of random histories")
)

func at(offset storage.Offset) Position { return Position{Mark: ext.Mark{Offset: offset}} }

// apply applies a command and checks that the state survives a restart.
func apply(t testing.TB, s *State, e ext.Entry, command []byte) error {
	_, refusal := s.Apply(e, command)
	restored, err := Decode(s.Append(nil))
	require.NoError(t, err)
	require.Equal(t, s, restored)
	return refusal
}

// A child is attached at odd revisions and detached at even ones. Commands and batches
// arrive late, repeatedly and in any order.
//
// Property: F2, X6
func TestRandomHistories(t *testing.T) {
	for seed := range *seeds {
		var (
			r                 = rand.New(rand.NewPCG(seed, 0))
			parent, child     State
			revision          = uint64(1)
			atParent, atChild uint64 // the highest revisions delivered
			end               storage.Offset
			anchors, next     = map[uint64]storage.Offset{}, map[uint64]storage.Offset{}
			spans             = []Span{{}}
			reports           = []Progress{nil}
			admitted          int
		)
		recent := func(n int) int { return n - 1 - r.IntN(min(n, 4)) }
		for step := 1; step < 500; step++ {
			end += storage.Offset(r.IntN(3))
			if step%50 == 0 {
				revision++
			}
			e, known := ext.Entry{Next: end}, uint64(recent(int(revision))+1)
			switch r.IntN(5) {
			case 0:
				require.NoError(t, apply(t, &parent, e, Sync{known, 0, []Child{{Epoch: known}}[:known%2]}.Command()))
				if known > atParent {
					atParent, anchors[known], next[known] = known, end, end
				}
			case 1:
				require.NoError(t, apply(t, &child, e, Sync{known, known * (known % 2), nil}.Command()))
				atChild = max(atChild, known)
			case 2:
				from, err := child.Position(atParent)
				if first := max(from.Offset, anchors[atParent]); err == nil && first < end {
					spans = append(spans, Span{atParent, from, at(first + 1 + storage.Offset(r.Int64N(int64(end-first))))})
					reports = append(reports, Progress{{Epoch: atParent, Position: at(first)}})
				}
			case 3:
				if span := spans[recent(len(spans))]; child.Admit(span.Append(nil), 0) == nil {
					require.Equal(t, atChild, span.Epoch)
					require.Equal(t, next[span.Epoch], max(span.From.Offset, anchors[span.Epoch]))
					next[span.Epoch] = span.To.Offset
					admitted++
				}
			case 4:
				require.NoError(t, apply(t, &parent, e, reports[recent(len(reports))].Command()))
			}
			require.Len(t, parent.Cursors, int(atParent%2))
			for _, c := range parent.Cursors {
				require.Equal(t, anchors[atParent], c.Anchor.Offset)
				held := parent.Holds()[0].Offset
				require.True(t, c.Anchor.Offset <= held && held <= next[atParent])
			}
		}
		require.Positive(t, admitted, "seed %d", seed)
	}
}

func TestSyncAfterForcedRecovery(t *testing.T) {
	var parent, child State
	e, revision := ext.Entry{Term: raftlog.RecoveryTerm(0), Next: 9}, metastore.RecoveryID(1, 1)
	require.NoError(t, apply(t, &parent, e, Sync{revision, 0, []Child{{1, false}, {2, true}, {revision, false}}}.Command()))
	for i, want := range []ext.Mark{{Offset: 9}, {Epoch: 1}, {Epoch: 1, Offset: 9}} {
		require.Equal(t, want, parent.Cursors[i].Anchor)
	}

	// The metadata loses the detach.
	for _, c := range [][]byte{Sync{1, 1, nil}.Command(), Span{1, at(0), at(5)}.Command(), Sync{2, 0, nil}.Command(), Sync{revision, 1, nil}.Command()} {
		require.NoError(t, apply(t, &child, e, c))
	}
	require.NoError(t, child.Admit(Span{1, at(5), at(6)}.Append(nil), 0))
}

func samples(t testing.TB) [][]byte {
	var s State
	span := Span{3, Position{}, Position{ext.Mark{Epoch: 1, Offset: 300}, 7}}
	all := [][]byte{Sync{5, 3, []Child{{4, true}, {5, false}}}.Command(), span.Command(), Progress{{Epoch: 5, Position: span.To}}.Command()}
	for _, c := range all {
		require.NoError(t, apply(t, &s, ext.Entry{Next: 9}, c))
	}
	return append(all, s.Append(nil), Status{400, s.Cursors}.Encode(),
		Request{Kind: KindStatus, Revision: 5}.Encode(), Request{KindDeliver, 3, span, []byte("batch")}.Encode())
}

func TestGolden(t *testing.T) {
	const file = "testdata/formats-v1.golden"
	var got []byte
	for _, data := range samples(t) {
		got = fmt.Appendf(got, "%x\n", data)
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(file, got, 0o644))
	}
	want, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

func FuzzFormats(f *testing.F) {
	for _, data := range samples(f) {
		f.Add(data)
		f.Add(data[:len(data)-1])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		s := State{inbound: 3, open: true}
		before := s.Append(nil)
		if apply(t, &s, ext.Entry{}, data) != nil && s.Admit(data, 0) != nil {
			require.Equal(t, before, s.Append(nil))
		}
		if m, err := Decode(data); err == nil && len(data) > 0 {
			require.Equal(t, data, m.Append(nil))
		}
		if r, err := DecodeRequest(data); err == nil {
			require.Equal(t, data, r.Encode())
		}
		if status, err := DecodeStatus(data); err == nil {
			require.Equal(t, data, status.Encode())
		}
	})
}
