package hold_test

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/hold"
)

var rewrite = flag.Bool("rewrite", false, "write the golden files anew")

func commands() [][]byte {
	return [][]byte{
		hold.Acquire(hold.Lease{ID: 300, Name: "a", Offset: 5}), hold.Acquire(hold.Lease{ID: 2, Name: "b", Offset: 9}),
		hold.Acquire(hold.Lease{ID: 300, Name: "a", Offset: 7}), hold.Release(2),
		hold.EndEpoch(ext.Mark{Epoch: 1, Offset: 50}), hold.EndEpoch(ext.Mark{Epoch: 1, Offset: 60}),
		hold.Import{Feature: ext.Queues, State: []byte{1}}.Command(),
	}
}

func TestCommands(t *testing.T) {
	var s hold.State
	var got []byte
	for _, c := range commands() {
		_, err := s.Apply(ext.Entry{Stamp: 1000}, c)
		require.NoError(t, err)
		got = fmt.Appendf(got, "%x %x\n", c, s.Append(nil))
	}
	if *rewrite {
		require.NoError(t, os.WriteFile("testdata/formats-v1.golden", got, 0o644))
	}
	want, err := os.ReadFile("testdata/formats-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), string(got), "a changed format needs a new version")

	require.Equal(t, []ext.Hold{{Offset: 7, Feature: ext.Holds, Name: "a"}}, s.Holds())
	boundary, _ := s.Boundary(1)
	require.EqualValues(t, 50, boundary)
	renewed := time.UnixMilli(1000)
	require.Empty(t, s.Expired(renewed.Add(hold.TTL)))
	require.Len(t, s.Expired(renewed.Add(hold.TTL+1)), 1)
	require.Len(t, s.Expired(renewed.Add(-hold.TTL-1)), 1)
}

func FuzzState(f *testing.F) {
	var s hold.State
	for _, c := range commands() {
		f.Add(s.Append(nil), c)
		_, _ = s.Apply(ext.Entry{}, c)
	}
	f.Fuzz(func(t *testing.T, state, command []byte) {
		m, err := hold.Decode(state)
		if err != nil {
			return
		}
		_, _ = m.Apply(ext.Entry{}, command)
		again, err := hold.Decode(m.Append(nil))
		require.NoError(t, err)
		require.Equal(t, m.Append(nil), again.Append(nil))
	})
}
