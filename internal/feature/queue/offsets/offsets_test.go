package offsets

import (
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

func decode(b []byte) (Set, error) {
	d := codec.NewDecoder(b, errors.New("malformed"))
	s := Read(&d)
	return s, d.End()
}

func TestASetAgreesWithAMap(t *testing.T) {
	const universe = 2000

	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 0))
		var s Set
		model := map[storage.Offset]bool{}

		for range 100 {
			from := storage.Offset(random.IntN(universe))
			to := from + storage.Offset(random.IntN(1<<random.IntN(10)))
			var other Set
			for o := from; o < to; o += storage.Offset(1 + random.IntN(3)) {
				other.Add(o, o+1)
			}

			cost, before := s.Cost(), len(model)
			switch random.IntN(7) {
			case 0, 1:
				s.Add(from, to)
				for o := from; o < to; o++ {
					model[o] = true
				}
			case 2:
				s.AddAll(&other)
				for o := range other.From(0) {
					model[o] = true
				}
			case 3:
				require.Equal(t, model[from], s.Delete(from))
				delete(model, from)
			case 4, 5:
				removed := s.DeleteAll(&other)
				maps.DeleteFunc(model, func(o storage.Offset, _ bool) bool { return other.Has(o) })
				require.Equal(t, before-len(model), removed.Len())
			case 6:
				removed := s.DeleteBelow(from / 4)
				maps.DeleteFunc(model, func(o storage.Offset, _ bool) bool { return o < from/4 })
				require.Equal(t, before-len(model), removed.Len())
			}

			want := slices.Sorted(maps.Keys(model))
			require.True(t, slices.Equal(want, slices.Collect(s.From(0))), "seed %d", seed)
			require.Equal(t, len(want), s.Len())
			require.Equal(t, slices.Max(append(want, -1))+1, s.End())
			require.True(t, len(model) > before || s.Cost() <= cost, "a removal has raised the cost")

			encoded := s.Append(nil)
			require.LessOrEqual(t, len(encoded), s.Cost()+1)
			decoded, err := decode(encoded)
			require.NoError(t, err)
			require.Equal(t, encoded, decoded.Append(nil))
			require.Equal(t, s.Cost(), decoded.Cost())
		}
	}
}

func FuzzRead(f *testing.F) {
	var s Set
	s.Add(3, 5)
	s.Add(500, 900)
	f.Add(s.Append(nil))

	f.Fuzz(func(t *testing.T, b []byte) {
		if s, err := decode(b); err == nil {
			require.Len(t, slices.Collect(s.From(0)), s.Len())
			require.GreaterOrEqual(t, s.End(), storage.Offset(s.Len()))
		}
	})
}
