//go:build integration

package drills

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/state"
)

var snapshotDrills = []drill{{
	code:    "cleanup_failing",
	subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.state.m"},
	detail:  "pause deploys",
	longer:  11 * time.Minute,
	lingers: 3 * time.Minute,
	cause:   interruptSnapshot,
}}

// A slowSnapshots takes seven minutes for a snapshot, unless its process ends.
type slowSnapshots struct {
	machine
	process context.Context
}

func (m *slowSnapshots) Snapshot() (io.WriterTo, error) { return m, nil }

func (m *slowSnapshots) WriteTo(io.Writer) (int64, error) {
	return 0, clock.Sleep(m.process, 7*time.Minute, nil)
}

// interruptSnapshot restarts a node while it writes a snapshot. The remedy is not to do that again.
func interruptSnapshot(t *testing.T) (*stele.Node, func()) {
	f := feature.Start(t, 1)
	open := func(process context.Context) *state.Replica[struct{}] {
		r, err := state.Open(f.Ctx, f.Node(0), "m", &slowSnapshots{process: process}, state.Config{SnapshotBytes: 1 << 10})
		require.NoError(t, err)
		return r
	}

	process, end := context.WithCancel(t.Context())
	f.OK(open(process).Propose(f.Ctx, make([]byte, 2<<10)))
	time.Sleep(time.Minute)
	f.Kill(0)
	end()

	f.Restart(0)
	open(t.Context())
	return f.Node(0), func() {}
}
