//go:build integration && linux

package containers

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// deploy follows the opening comment of compose.yaml. It returns the node that did not become healthy, or "".
func (p *project) deploy(oldImage, newImage string) (stoppedAt string) {
	p.edit(oldImage, newImage)
	for _, node := range founders {
		p.up("--no-deps", node)

		var health string
		eventually(p.t, node+" has a verdict", func() error {
			if health = p.inspect(node, "{{.State.Health.Status}}"); health == "starting" {
				return fmt.Errorf("it is %s", health)
			}
			return nil
		})
		if health != "healthy" {
			return node
		}
	}
	return ""
}

func TestABuildWhoseSetupHangsStopsTheDeployAtItsFirstNode(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()
	p.placeOrder("before", founders...)

	require.Equal(t, "a", p.deploy(ordersImage, hangingImage))
	_, err := p.call("a", "GET", "/in-sync", "")
	require.ErrorContains(t, err, "the node has caught up, but its program does not serve")

	// The other nodes serve on, and say what is wrong.
	p.placeOrder("meanwhile", others("a")...)
	eventually(t, "the setup is listed", func() error {
		health, err := try("docker", "exec", p.container("b"), "stele", "health", "-json")
		if !strings.Contains(health, "setup_slow") {
			return fmt.Errorf("the output is %s, and the error is %v", health, err)
		}
		return nil
	})

	require.Empty(t, p.deploy(hangingImage, ordersImage), "the rollback")
	p.finish(l, founders...)
}
