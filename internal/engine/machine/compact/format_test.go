package compact

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the golden file")

// samples calls f with each command of a pass and a half, and the state before it.
func samples(t testing.TB, f func(state, command []byte)) {
	var s State
	for i, c := range []Command{
		{Op: OpBegin},
		{Op: OpKeep, Revision: 10, To: 300, Clean: 200, Tombstones: 150, Batches: []byte("batches")},
		{Op: OpFinish, Revision: 10, To: 300, Term: 2},
		{Op: OpBegin, Revision: 12, Horizon: 150},
		{Op: OpKeep, Revision: 13, To: 7, Clean: 300, Batches: []byte("a")},
		{Op: OpKeep, Revision: 13, From: 7, To: 9, Clean: 300, Batches: []byte("b")},
	} {
		f(s.Append(nil), c.Encode())
		_, err := s.Apply(ext.Entry{Term: 3, Index: storage.Index(10 + i), Next: 300, Stamp: 1e12}, c.Encode())
		require.NoError(t, err)
	}
}

func TestGolden(t *testing.T) {
	const path = "testdata/v1.txt"
	var got []byte
	samples(t, func(state, command []byte) { got = fmt.Appendf(got, "state   %x\ncommand %x\n", state, command) })
	if *rewrite {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), string(got))
}

func FuzzFormats(f *testing.F) {
	samples(f, func(state, command []byte) { f.Add(state, command) })
	f.Fuzz(func(t *testing.T, state, command []byte) {
		if c, err := DecodeCommand(command); err == nil {
			require.Equal(t, command, c.Encode())
		}
		m, err := Decode(state)
		if err != nil || len(state) == 0 {
			return
		}
		if _, err := m.Apply(ext.Entry{Term: 3, Index: 99, Next: 300}, command); err != nil {
			require.Equal(t, state, m.Append(nil))
		}
	})
}
