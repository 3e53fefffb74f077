package retention

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// segmentsOf returns segments of the given sizes. Each has one record, unless its size is
// negative.
func segmentsOf(sizes ...int64) (all []storage.SegmentInfo) {
	next := storage.Offset(0)
	for i, size := range sizes {
		all = append(all, storage.SegmentInfo{First: storage.Index(i + 2), Offset: next, Bytes: max(size, -size)})
		if size > 0 {
			next++
		}
	}
	return all
}

// Property: S9
func TestCommandsHaveTheirOwnLimit(t *testing.T) {
	// Each segment has 10 records in 1 MiB, and 40 MiB of commands.
	var segments []storage.SegmentInfo
	var commands []int64
	for i := range storage.Offset(5) {
		segments, commands = append(segments, storage.SegmentInfo{Offset: 10 * i, Bytes: 41 << 20}), append(commands, 40<<20)
	}
	for _, c := range []struct {
		keep, excess int64
		held         storage.Offset
		n            int
	}{
		{keep: 500 << 20, held: 50},
		{keep: 10 << 20, held: 50, n: 3},
		{keep: 10 << 20, held: 15, n: 1, excess: 80 << 20},
		{keep: 3 << 20, held: 0, n: 2, excess: 40 << 20},
	} {
		n, excess := splitBytes(segments, commands, c.keep, c.held)
		require.Equal(t, []int64{int64(c.n), c.excess}, []int64{int64(n), excess}, "%+v", c)
	}
}

func TestKeptBytes(t *testing.T) {
	for _, c := range []struct {
		sizes []int64
		keep  int64
		want  int
	}{
		{nil, 1, 0},
		{[]int64{10}, 1, 0}, // the active segment
		{[]int64{10, 10}, 0, 0},
		{[]int64{10, 10}, 10, 1},
		{[]int64{10, 10}, 11, 0},
		{[]int64{10, 1}, 10, 0}, // too little would stay
		{[]int64{10, 10, 10, 1}, 11, 2},
		{[]int64{10, 10, 10, 1}, 1, 3},
		{[]int64{10, 10, 10, 1}, 1 << 60, 0},
		{[]int64{0, 10, 10}, 20, 1}, // a corrupt segment has no size
	} {
		require.Equal(t, c.want, keptBytes(segmentsOf(c.sizes...), c.keep), "%+v", c)
	}
}
