package compact

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// Commands can be repeated, or arrive after another pass has begun.
func TestStaleCommandsChangeNothing(t *testing.T) {
	begin := func(revision storage.Index, horizon storage.Offset) Command {
		return Command{Op: OpBegin, Revision: revision, Horizon: horizon}
	}
	keep := func(revision storage.Index, from, to storage.Offset) Command {
		return Command{Op: OpKeep, Revision: revision, From: from, To: to, Clean: 200, Batches: []byte("a")}
	}
	finish := func(revision storage.Index) Command {
		return Command{Op: OpFinish, Revision: revision, To: 300, Term: 2}
	}
	var s State
	for _, step := range []struct {
		index   storage.Index
		command Command
		stale   string // why; empty if the command applies
	}{
		{10, begin(0, 0), ""},
		{11, begin(0, 0), "repeated"},
		{12, begin(10, 0), ""},
		{13, keep(10, 0, 100), "of the abandoned pass"},
		{14, keep(12, 0, 100), ""},
		{15, keep(12, 0, 100), "repeated"},
		{16, keep(12, 150, 300), "leaves a gap"},
		{17, finish(12), "the cut is not covered"},
		{18, keep(12, 100, 300), ""},
		{19, finish(10), "of the abandoned pass"},
		{20, finish(12), ""},
		{21, finish(20), "no pass is in progress"},
		{22, begin(20, 201), "the horizon is above the clean point"},
		{23, begin(20, 200), ""},
	} {
		before := s.Append(nil)
		_, err := s.Apply(ext.Entry{Term: 3, Index: step.index, Next: 300}, step.command.Encode())
		if step.stale == "" {
			require.NoError(t, err, "entry %d", step.index)
			continue
		}
		require.ErrorIs(t, err, ErrStale, "entry %d: %s", step.index, step.stale)
		require.Equal(t, before, s.Append(nil), "entry %d", step.index)
	}
}
