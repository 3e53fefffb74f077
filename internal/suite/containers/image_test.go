//go:build integration && linux

package containers

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// inImage runs a shell command in a new container that has no network.
func inImage(t *testing.T, image, command string) string {
	t.Helper()
	return docker(t, "run", "--rm", "--network", "none", image, "sh", "-ec", command)
}

func TestEachImageHasWhatTheManifestsNeed(t *testing.T) {
	needDocker(t)
	t.Parallel()
	for image, programs := range map[string]string{
		ordersImage:  "orders\nstele",
		hangingImage: "orders\nstele",
		defaultImage: "cluster\nstele",
		bucketsImage: "cluster\nstele",
	} {
		require.Equal(t, programs, inImage(t, image, "ls /usr/local/bin"))
		require.Equal(t, "1000:1000", inImage(t, image, "echo $(id -u):$(id -g)"))
		require.Contains(t, inImage(t, image, "stele help 2>&1"), "decommission")
		inImage(t, image, `
			touch /data/file
			test -s /etc/ssl/certs/ca-certificates.crt
			test -s /usr/share/zoneinfo/Europe/Berlin
			cd /usr/share/licenses
			ls go/LICENSE github.com/stelelog/stele/LICENSE go.etcd.io/raft/v3/LICENSE`)

		// The notices list the modules that were linked.
		linksCloud := strings.Contains(inImage(t, image, "ls /usr/share/licenses"), "gocloud.dev")
		require.Equal(t, image == bucketsImage, linksCloud, image)
	}
}

func TestTheNodesAreConfined(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	for _, node := range founders {
		status := p.exec(node, "cat", "/proc/1/status")
		require.Contains(t, status, "Name:\torders\n")
		require.Contains(t, status, "Uid:\t1000\t1000\t")
		require.Contains(t, status, "Seccomp:\t2\n")
		require.Regexp(t, `(?m)^\S+ / \S+ ro,`, p.exec(node, "cat", "/proc/1/mounts"))

		for mapping := range strings.Lines(docker(t, "port", p.container(node))) {
			require.Contains(t, mapping, "-> "+p.host+":", "only the loopback address may be published")
		}
	}

	stranger := *p.api
	stranger.token = strings.Repeat("x", len(p.token))
	_, err := stranger.call("a", "GET", "/console/", "")
	require.True(t, hasStatus(err, 401), "%v", err)
	_, err = p.call("a", "GET", "/console/", "")
	require.NoError(t, err)

	p.finish(l, founders...)
	p.exec("a", "stele", "health")
}

// Follows the opening comment of compose.yaml, on a machine whose Docker gives each container a proxy.
func TestAContainerSuitsItsProgramAndItsOperator(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	p.edit("x-settings: &settings\n", "x-settings: &settings\n  http_proxy: http://127.0.0.1:9\n") // nothing listens there
	p.up()
	p.waitHealthy(founders...)

	p.exec("a", "mktemp")
	require.Contains(t, p.exec("a", "stele", "members"), "c:7100")

	status := p.exec("a", "stele", "status", "-api-token-file", "/secrets/token")
	for _, node := range founders {
		require.Regexp(t, `(?m)^`+node+` .* ready\b`, status)
	}
	require.Regexp(t, `(?m)^b .* give -api-token-file`, p.exec("a", "stele", "status"), "the token must stay in its container")
}
