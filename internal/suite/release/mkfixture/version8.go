package main

import (
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/topic/state"
)

// version8 adds the state of release's version8.go.
func (w writer) version8() {
	replica := must(state.Open(w.ctx, w.node, release.LedMachine, new(release.Journal), state.Config{}))
	old := release.Journal{Text: release.Command(0)}
	check(replica.Load(w.ctx, old.Snapshot))

	leader := must(replica.Lead(w.ctx, release.LeaderToken))
	must(leader.Propose(w.ctx, release.Command(1)))
	check(replica.Snapshot(w.ctx))
	must(leader.Propose(w.ctx, release.Command(2)))
	check(replica.Close(w.ctx))

	check(os.WriteFile(filepath.Join(w.dir, release.Version8File), nil, 0o644))
}
