//go:build integration && linux

package containers

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// service returns the lines of the file that define a node.
func (p *project) service(node string) string {
	return regexp.MustCompile(`\n  ` + node + `:\n(    .*\n)+`).FindString(p.text())
}

// Follows the opening comment of compose.yaml.
func TestANodeIsAddedAndAnotherIsRemoved(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	d := strings.NewReplacer(
		"  c:", "  d:",
		"data-c", "data-d",
		":8083:", ":8084:",
		":8103:", ":8104:",
		"STELE_NAME: c", `STELE_NAME: d, STELE_PEERS: "", STELE_JOIN: "a:7100,b:7100,c:7100", STELE_ADVERTISE: "d:7100"`,
	).Replace(p.service("c"))
	p.edit("\nvolumes:\n", d+"\nvolumes:\n  data-d:\n")

	l.during(t, "d is added", plannedPause, founders, func() {
		p.up("--no-deps", "d")
		p.waitHealthy("d")
	})
	require.ElementsMatch(t, []string{"a", "b", "c", "d"}, p.members(t))

	l.during(t, "b is removed", plannedPause, others("b"), func() {
		p.exec("a", "stele", "decommission", "-name", "b", "-wait")
		waitFor(t, p.container("b"), "{{.State.ExitCode}}", "3")
		p.compose("rm", "-sf", "b")
		docker(t, "volume", "rm", p.name+"_data-b")
	})
	require.ElementsMatch(t, []string{"a", "c", "d"}, p.members(t))

	// STELE_PEERS still lists b, which must not keep the others from starting.
	p.edit(p.service("b"), "")
	p.compose("down")
	p.up()
	l.during(t, "after a restart", restartPause, others("b"), func() {})
	p.finish(l, "a", "c", "d")
}
