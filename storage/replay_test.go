package storage

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReplayDoesNotCopyTheTailPerFrame(t *testing.T) {
	r := newReplay([]ReplicaState{{Replica: 1, Status: ReplicaLive}})
	st := r.states[1]
	allocs := testing.AllocsPerRun(1000, func() {
		if err := st.append(HardState{Term: 1}, []Entry{{Index: st.lastIndex() + 1, Term: 1}}); err != nil {
			t.Fatal(err)
		}
	})
	require.Zero(t, allocs)

	captured := r.capture()
	require.NoError(t, st.append(HardState{Term: 2}, []Entry{{Index: 5, Term: 2}}))
	require.Equal(t, Term(1), captured[0].Tail[4].Term, "a capture is unaffected by later frames")
}
