package groupstate

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
)

func (s *State) markAt(offset int, mark Mark) Request {
	r := commit(ext.Partition{}, s.slots()[ext.Partition{}], offset, false)
	r.Op = OpMark
	r.Mark = mark
	return r
}

// crash replaces the owner of the only partition.
func (s *State) crash() {
	owner := s.slots()[ext.Partition{}].Owner
	_, _ = s.do(Request{Op: OpLeave, Group: "g", ID: owner})
	_, _ = s.do(join(owner+1, 1))
}

func TestCrashesAreCountedOnlyWhileBusyAtOnePosition(t *testing.T) {
	s := newState()
	_, _ = s.do(join(1, 1))
	for i, step := range []struct {
		offset  int
		mark    Mark
		crashes uint32 // in the response; a crash follows each step
	}{
		{5, MarkIdle, 0},
		{5, MarkBegin, 0},
		{5, MarkBegin, 1},
		{5, MarkBegin, 2}, // it is suspect, so this crash is of another partition
		{5, MarkAttempt, 2},
		{5, MarkIdle, 3},
		{4, MarkAttempt, 0}, // late
		{5, MarkAttempt, 3},
		{6, MarkSuspect, 2},
		{6, MarkBegin, 2},
		{7, MarkIdle, 0},
	} {
		response, err := s.do(s.markAt(step.offset, step.mark))
		require.NoError(t, err)
		require.Equal(t, step.crashes, response.Crashes, "step %d", i)

		restored, err := Decode(s.Append(nil))
		require.NoError(t, err)
		s = restored.(*State)
		s.crash()
	}

	_, _ = s.do(s.markAt(7, MarkBegin))
	_, _ = s.do(commit(ext.Partition{}, s.slots()[ext.Partition{}], 7, true))
	require.Zero(t, s.slots()[ext.Partition{}].Crashes, "a release is no crash")
}

func markTranscript() [][]byte {
	s := newState()
	_, _ = s.do(join(1, 1))
	r := s.markAt(5, MarkAttempt)
	response, _ := s.do(r)
	return [][]byte{r.Encode(), response.Encode(), s.Append(nil)}
}

func TestGoldenMarks(t *testing.T) {
	const path = "testdata/marks.golden"
	var got strings.Builder
	for _, b := range markTranscript() {
		fmt.Fprintf(&got, "%x\n", b)
	}
	if *rewrite {
		require.NoError(t, os.WriteFile(path, []byte(got.String()), 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, string(want), got.String())
}
