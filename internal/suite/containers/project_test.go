//go:build integration && linux

package containers

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// composeCommand is Compose's plugin, or else the older program, which Debian 12 has.
var composeCommand = sync.OnceValue(func() []string {
	if _, err := try("docker", "compose", "version"); err != nil {
		return []string{"docker-compose"}
	}
	return []string{"docker", "compose"}
})

// A project is a copy of compose.yaml, which a test edits and runs as a user would.
type project struct {
	*api
	t    *testing.T
	name string
	host string // the loopback address of the published ports
	file string
}

// newProject starts nothing yet.
func newProject(t *testing.T) *project {
	needDocker(t)
	p := &project{t: t, file: filepath.Join(t.TempDir(), "compose.yaml")}
	p.name, p.host = reserve()
	p.api = &api{
		client: newClient(t, &http.Transport{MaxIdleConnsPerHost: 64}),
		url:    func(node string) string { return p.address(node, 8101) },
	}

	require.NoError(t, os.WriteFile(p.file, []byte(shipped(t, "compose.yaml")), 0o600))
	p.edit("image: stele-orders", "image: "+ordersImage)
	p.edit(`"127.0.0.1:`, `"`+p.host+":")
	// The name of a stopped container must not be looked up, and perhaps found, outside this machine.
	p.set("dns: 127.0.0.1")

	cleanUp(t, p.command("down", "--volumes", "--remove-orphans", "--timeout", "0")...)
	t.Cleanup(func() {
		if t.Failed() {
			logs, _ := try(p.command("logs", "--no-color", "--no-log-prefix")...)
			logWithoutAudit(t, logs)
		}
	})
	return p
}

// start starts the cluster, and a ledger on it.
func (p *project) start() *ledgerLoad {
	p.up()
	p.token = p.exec("a", "cat", "/secrets/token")
	p.waitHealthy(founders...)
	return startLedger(p.t, p.api)
}

// address returns the URL of a node's published port, given the port of node a.
func (p *project) address(node string, first int) string {
	return fmt.Sprintf("http://%s:%d", p.host, first+int(node[0]-'a'))
}

func (p *project) text() string {
	text, err := os.ReadFile(p.file)
	require.NoError(p.t, err)
	return string(text)
}

// edit replaces all occurrences of a text in the file.
func (p *project) edit(old, new string) {
	p.t.Helper()
	require.Contains(p.t, p.text(), old)
	require.NoError(p.t, os.WriteFile(p.file, []byte(strings.ReplaceAll(p.text(), old, new)), 0o600))
}

// set adds a line to the settings that all nodes share.
func (p *project) set(line string) { p.edit("x-node: &node\n", "x-node: &node\n  "+line+"\n") }

func (p *project) command(args ...string) []string {
	return slices.Concat(composeCommand(), []string{"-p", p.name, "-f", p.file}, args)
}

func (p *project) compose(args ...string) string {
	p.t.Helper()
	out, err := try(p.command(args...)...)
	require.NoError(p.t, err)
	return out
}

func (p *project) up(args ...string) {
	p.t.Helper()
	p.compose(append([]string{"up", "-d", "--no-build"}, args...)...)
}

func (p *project) network() string { return p.name + "_default" }

// container returns the ID of a node's container.
func (p *project) container(node string) string {
	p.t.Helper()
	const label = "label=com.docker.compose."
	return docker(p.t, "ps", "-aq", "-f", label+"project="+p.name, "-f", label+"service="+node)
}

func (p *project) inspect(node, template string) string {
	p.t.Helper()
	return inspect(p.t, p.container(node), template)
}

func (p *project) exec(node string, command ...string) string {
	p.t.Helper()
	return docker(p.t, append([]string{"exec", p.container(node)}, command...)...)
}

// waitHealthy waits for the file's health check.
func (p *project) waitHealthy(nodes ...string) {
	p.t.Helper()
	for _, node := range nodes {
		waitFor(p.t, p.container(node), "{{.State.Health.Status}}", "healthy")
	}
}

// placeOrder checks the example itself: an order that the first node takes appears on all of them.
func (p *project) placeOrder(id string, nodes ...string) {
	p.t.Helper()
	eventually(p.t, "an order is placed", func() error {
		_, err := p.send("POST", p.address(nodes[0], 8081)+"/orders", fmt.Sprintf(`{"ID": %q, "Item": "tea"}`, id))
		return err
	})

	for _, node := range nodes {
		eventually(p.t, node+" has the order", func() error {
			_, err := p.send("GET", p.address(node, 8081)+"/orders/"+id, "")
			return err
		})
	}
}

// finish checks that the nodes serve the example, and have the ledger's records.
func (p *project) finish(l *ledgerLoad, nodes ...string) {
	p.t.Helper()
	p.waitHealthy(nodes...)
	p.placeOrder("last", nodes...)
	l.verify(p.t, nodes...)
}
