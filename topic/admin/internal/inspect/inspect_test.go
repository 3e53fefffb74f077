//go:build integration

package inspect

import (
	"fmt"
	"io/fs"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

// Replicas that know different amounts are equal, each as far as it goes; ones
// with different records are not; and nothing is said to be equal that was not
// compared.
func TestCompare(t *testing.T) {
	replica := func(states ...recordState) *group {
		g := &group{Topic: "t", states: states}
		if len(states) > 0 {
			g.HighWatermark = states[len(states)-1].next
		}
		return g
	}
	broken := func(g *group) *group { g.Broken = "damaged"; return g }
	from := func(start int64, g *group) *group { g.Start = start; return g }
	a, b := digest{1}, digest{2}
	short, long := []recordState{{5, a}}, []recordState{{5, a}, {9, b}}
	for _, c := range []struct {
		groups       []*group
		end          int64
		result, says string
	}{
		{[]*group{replica(short...), replica(short...)}, 5, ResultEqual, ""},
		{[]*group{replica(), replica()}, 0, ResultEqual, ""},
		{[]*group{replica(short...), replica(recordState{5, b})}, 5, resultDifferent, "DIFFERENT: 1 below offset 5 from 0"},
		{[]*group{replica(long...), replica(short...)}, 9, ResultEqual, "equal, each as far as it goes: 0 has [0, 9), 1 has [0, 5)"},
		{[]*group{replica(recordState{4, a}, recordState{9, b}), replica(short...)}, 9, resultDifferent, "DIFFERENT: 1 below offset 5 from 0"},
		{[]*group{replica(short...)}, 5, resultNotCompared, "not compared: fewer than two replicas; 0 has [0, 5)"},
		{[]*group{replica(short...), replica()}, 5, resultNotCompared, "not compared: only one replica has records; 0 has [0, 5), 1 has [0, 0)"},
		// One that has nothing yet does not keep the others from being compared.
		{[]*group{replica(long...), replica(long...), replica()}, 9, ResultEqual, "equal, each as far as it goes"},
		{[]*group{replica(long...), replica(recordState{9, a}), replica()}, 9, resultDifferent, "DIFFERENT: 1 below offset 9 from 0; not compared: 2"},
		{[]*group{from(4, replica(long...)), replica(short...), replica(recordState{5, b})}, 9, resultDifferent, "DIFFERENT: 2 below offset 5 from 1; not compared: 0"},
		{[]*group{broken(replica()), replica(long...), replica(long...)}, 9, resultPartly, "compared only up to 0 of 9, as 0 cannot be read further"},
		{[]*group{replica(long...), broken(replica(short...))}, 9, resultPartly, "compared only up to 5 of 9, as 1 cannot be read further"},
		{[]*group{broken(replica(long...)), replica(recordState{9, a})}, 9, resultDifferent, "DIFFERENT"},
		{[]*group{replica(long...), from(4, replica(long...))}, 9, resultNotCompared, "not compared: they begin at different offsets; 0 has [0, 9), 1 has [4, 9)"},
	} {
		got := compareGroups(c.groups)
		for i, r := range got.Replicas {
			r.Dir = strconv.Itoa(i)
			require.False(t, r.Same && c.result == resultNotCompared, c.says)
		}
		require.Equal(t, c.end, got.End, c.says)
		require.Equal(t, c.result, got.Result, c.says)
		if c.says == "" {
			require.Empty(t, got.text())
		} else {
			require.Contains(t, got.text(), c.says)
		}
	}
}

// What one may not read is not damaged, and neither is what is of a newer
// release.
func TestCannotRead(t *testing.T) {
	for _, c := range []struct {
		err    error
		damage bool
	}{
		{&storage.DamageError{Path: "x", Reason: "wrong"}, true},
		{&storage.DamageError{Path: "x", Reason: "cannot be read", Err: syscall.EIO}, true},
		{&storage.DamageError{Path: "x", Reason: "cannot be read", Err: syscall.EACCES}, false},
		{fmt.Errorf("storage: read x: %w", &fs.PathError{Op: "open", Path: "x", Err: syscall.EACCES}), false},
		{fmt.Errorf("storage: read x: %w", &storage.FormatError{Path: "x", Reason: "version 9"}), false},
		{fmt.Errorf("storage: read x: %w", &fs.PathError{Op: "open", Path: "x/FORMAT", Err: syscall.ENOENT}), true},
	} {
		var d directory
		d.note(c.err)
		d.note(c.err)
		require.Len(t, d.Damage, map[bool]int{true: 1}[c.damage], c.err)
		require.Len(t, d.CannotRead, map[bool]int{false: 1}[c.damage], c.err)
	}
}
