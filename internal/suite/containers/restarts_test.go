//go:build integration && linux

package containers

import (
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	addressTemplate  = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
	hostNameTemplate = "{{.Config.Hostname}}"
)

// Not parallel, because another test could take the subnet while the project is down.
func TestDownAndUpWithOtherAddresses(t *testing.T) {
	p := newProject(t)
	l := p.start()

	// Docker would hand out the same addresses again, so the test chooses them.
	subnet := netip.MustParsePrefix(inspect(t, p.network(), "{{(index .IPAM.Config 0).Subnet}}"))
	p.edit("\nvolumes:\n", fmt.Sprintf("\nnetworks: {default: {ipam: {config: [{subnet: %s}]}}}\n\nvolumes:\n", subnet))
	address := func(host byte) string {
		ip := subnet.Addr().As4()
		ip[3] = host
		return netip.AddrFrom4(ip).String()
	}

	setting := func(address string) string { return "    networks: {default: {ipv4_address: " + address + "}}\n" }
	settings := map[string]string{}
	for _, round := range []struct {
		what  string
		hosts []byte
	}{
		{"new addresses", []byte{101, 102, 103}},
		{"swapped addresses", []byte{102, 103, 101}},
	} {
		hostName := p.inspect("a", hostNameTemplate)
		p.compose("down")

		for i, node := range founders {
			service := "\n  " + node + ":\n"
			next := setting(address(round.hosts[i]))
			p.edit(service+settings[node], service+next)
			settings[node] = next
		}
		p.up()
		l.resumes(t, round.what)

		require.NotEqual(t, hostName, p.inspect("a", hostNameTemplate))
		for i, node := range founders {
			require.Equal(t, address(round.hosts[i]), p.inspect(node, addressTemplate))
		}
	}
	p.finish(l, founders...)
}

func TestARollingUpgradeAndRollback(t *testing.T) {
	t.Parallel()
	p := newProject(t)

	// docs/deploy.md: a rollback needs the cluster version of the old release, and so a program that uses no newer feature.
	releases := strings.TrimSpace(shipped(t, ".ci/releases"))
	version := releases[strings.LastIndex(releases, ":")+1:]
	p.edit("x-settings: &settings\n", "x-settings: &settings\n  STELE_MAX_VERSION: \""+version+"\"\n")
	p.edit(ordersImage, releaseImage)
	l := p.start()

	for _, change := range [][2]string{{releaseImage, upgradedImage}, {upgradedImage, releaseImage}} {
		image := change[1]
		p.edit(change[0], image)
		l.during(t, "rolling to "+image, plannedPause, founders, func() {
			for _, node := range founders {
				p.up("--no-deps", node)
				p.waitHealthy(node)
				require.Equal(t, inspect(t, image, "{{.Id}}"), p.inspect(node, "{{.Image}}"))
			}
		})
		p.placeOrder(image, founders...)
	}
	p.finish(l, founders...)
}

// stopsCleanly runs a command of Compose, and checks that each node exits with 0 in its grace period.
func (p *project) stopsCleanly(command string) {
	t := p.t
	t.Helper()
	grace, err := time.ParseDuration(regexp.MustCompile(`stop_grace_period: (\S+)`).FindStringSubmatch(p.text())[1])
	require.NoError(t, err)

	start := time.Now()
	p.compose(command)
	end := time.Now()
	t.Logf("%s took %v", command, end.Sub(start).Round(time.Millisecond))
	require.Less(t, end.Sub(start), grace)

	// A container that runs again has forgotten its exit status, but the engine's events have it.
	for _, node := range founders {
		status := docker(t, "events", "--since", start.Format(time.RFC3339Nano), "--until", end.Format(time.RFC3339Nano),
			"-f", "container="+p.container(node), "-f", "event=die", "--format", "{{.Actor.Attributes.exitCode}}")
		require.Equal(t, "0", status, "the exit status of %s", node)
	}
}

// Not parallel, because the engine remembers only its last events.
func TestRestartAndStopEndCleanly(t *testing.T) {
	p := newProject(t)
	l := p.start()

	p.stopsCleanly("restart")
	l.resumes(t, "after restart")

	p.stopsCleanly("stop")
	p.up()
	l.resumes(t, "after stop")
	p.finish(l, founders...)
}

// Under Docker's seccomp filter, a node cannot ask whether its clock is synchronized. The
// downtime must count nevertheless, because the three clocks agree.
func TestAKeyExpiresWhileAllContainersAreOff(t *testing.T) {
	t.Parallel()
	p := newProject(t)
	l := p.start()

	// Over a minute, because shorter downtimes are trusted in any case.
	const ttl = 70 * time.Second
	for key, ttl := range map[string]time.Duration{"short": ttl, "long": time.Hour} {
		_, err := p.call("a", "PUT", fmt.Sprintf("/kv/orders/entry?key=%s&ttl=%v", key, ttl), "value")
		require.NoError(t, err)
	}
	read := func(key string) error {
		_, err := p.call("b", "GET", "/kv/orders/entry?key="+key, "")
		return err
	}
	require.NoError(t, read("short"))

	p.compose("kill")
	time.Sleep(ttl + time.Second)
	p.up()
	l.resumes(t, "after the downtime")

	started := time.Now()
	eventually(t, "the key has expired", func() error {
		if err := read("short"); !hasStatus(err, 404) {
			return fmt.Errorf("reading it returns the error %v", err)
		}
		return nil
	})
	require.Less(t, time.Since(started), 5*time.Second, "docs/key-value.md: a key is normally removed within a second")
	require.NoError(t, read("long"))
	p.finish(l, founders...)
}
