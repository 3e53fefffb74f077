//go:build integration && linux

package containers

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// loseLeader takes the ledger's leader away, and brings it back once the others have taken over.
func loseLeader(t *testing.T, lose, restore func(p *project, node string)) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	leader := p.leader(t)
	l.during(t, "the leader is lost", failoverPause, others(leader), func() { lose(p, leader) })
	p.placeOrder("meanwhile", others(leader)...)

	l.during(t, "it returns", failoverPause, founders, func() {
		restore(p, leader)
		p.waitInSync(t, founders...)
	})
	p.finish(l, founders...)
}

func TestAKilledLeader(t *testing.T) {
	loseLeader(t,
		func(p *project, node string) { docker(t, "kill", p.container(node)) },
		func(p *project, node string) { p.up("--no-deps", node) })
}

func TestAPausedLeader(t *testing.T) {
	loseLeader(t,
		func(p *project, node string) { docker(t, "pause", p.container(node)) },
		func(p *project, node string) { docker(t, "unpause", p.container(node)) })
}

func TestADisconnectedLeader(t *testing.T) {
	loseLeader(t,
		func(p *project, node string) { docker(t, "network", "disconnect", p.network(), p.container(node)) },
		func(p *project, node string) {
			docker(t, "network", "connect", "--alias", node, p.network(), p.container(node))
		})
}

// Docker takes "docker kill" for a deliberate stop, so only a crash shows the restart policy.
func TestACrashedLeaderIsRestarted(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	leader := p.leader(t)
	l.during(t, "the leader crashes", failoverPause, founders, func() {
		// A Go program exits on SIGQUIT. The exit can end this command too, so its result says nothing.
		_, _ = try("docker", "exec", p.container(leader), "bash", "-c", "kill -QUIT 1")
		waitFor(t, p.container(leader), "{{.RestartCount}}", "1")
	})
	p.finish(l, founders...)
}

func TestANodeReturnsWithoutItsVolume(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	leader := p.leader(t)
	id := func() string {
		var status struct{ ID int64 }
		require.NoError(t, p.get(leader, "/status", &status))
		return fmt.Sprint(status.ID)
	}
	before := id()

	l.during(t, "a volume is deleted", failoverPause, founders, func() {
		docker(t, "rm", "--force", p.container(leader))
		docker(t, "volume", "rm", p.name+"_data-"+leader)
		p.up("--no-deps", leader)
		p.waitHealthy(leader)
	})
	require.NotEqual(t, before, id(), "a node with an empty volume is a new member")

	// Writes now need the new copy.
	other := others(leader)[0]
	l.during(t, "another node is killed", failoverPause, others(other), func() { docker(t, "kill", p.container(other)) })
	p.finish(l, others(other)...)
}
