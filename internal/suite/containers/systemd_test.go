//go:build integration && linux

package containers

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	unitFile = "examples/cluster/stele.service"
	dnsName  = "shop.internal" // the unit's name for all machines
)

// boot makes the container's own cgroup writable, and starts systemd. The cgroup and mount
// namespaces are private, so systemd sees nothing of the host's.
const boot = `
	cgroup=/sys/fs/cgroup
	[ ! -d $cgroup/systemd ] || cgroup=$cgroup/systemd # version 1
	mount -o remount,bind,rw $cgroup
	exec /lib/systemd/systemd`

// A site is a network of containers that stand in for machines: an operator's, and those of the nodes.
type site struct {
	*api
	t    *testing.T
	name string
	host string // the loopback address of the published ports
}

func newSite(t *testing.T) *site {
	needDocker(t)
	s := &site{t: t}
	s.name, s.host = reserve()
	docker(t, "network", "create", s.name)
	cleanUp(t, "docker", "network", "rm", s.name)

	s.run("operator", systemdImage, "sleep", "infinity")
	return s
}

func (s *site) container(machine string) string { return s.name + "-" + machine }

func (s *site) address(node string) string { return fmt.Sprint(s.host, ":", 8101+int(node[0]-'a')) }

func (s *site) run(machine string, args ...string) {
	// The name of a stopped container must not be looked up, and perhaps found, outside this machine.
	common := []string{"run", "-d", "--name", s.container(machine), "--hostname", machine,
		"--network", s.name, "--dns", "127.0.0.1", "--workdir", "/root"}
	docker(s.t, append(common, args...)...)
	cleanUp(s.t, "docker", "rm", "--force", s.container(machine))
}

// addMachine boots a machine. SYS_ADMIN allows the mounts of ProtectSystem and PrivateTmp, and
// SIGRTMIN+5 asks systemd to reboot.
func (s *site) addMachine(node string) {
	s.run(node, "--network-alias", dnsName, "--publish", s.address(node)+":8100",
		"--cgroupns", "private", "--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined",
		"--tmpfs", "/run", "--tmpfs", "/run/lock", "--env", "container=docker", "--stop-signal", "SIGRTMIN+5",
		systemdImage, "sh", "-ec", boot)
	s.t.Cleanup(func() {
		if s.t.Failed() {
			journal, _ := s.try(node, "journalctl")
			logWithoutAudit(s.t, journal)
		}
	})

	s.waitForBoot(node)
}

func (s *site) waitForBoot(node string) {
	eventually(s.t, node+" has booted", func() error {
		_, err := s.try(node, "systemctl is-active multi-user.target")
		return err
	})
}

func (s *site) try(machine, command string) (string, error) {
	return try("docker", "exec", s.container(machine), "sh", "-ec", command)
}

func (s *site) shell(machine, command string) string {
	s.t.Helper()
	out, err := s.try(machine, command)
	require.NoError(s.t, err)
	return out
}

// property returns what systemd says about the unit on a node's machine.
func (s *site) property(node, name string) string {
	s.t.Helper()
	return s.shell(node, "systemctl show stele --value -p "+name)
}

func (s *site) waitForProperty(node, name, want string) {
	s.t.Helper()
	eventually(s.t, name+" is "+want, func() error {
		if got := s.property(node, name); got != want {
			return fmt.Errorf("it is %s on %s", got, node)
		}
		return nil
	})
}

// instructions returns the commands that follow a paragraph in the unit's opening comment.
func (s *site) instructions(paragraph string) string {
	match := regexp.MustCompile(`# ` + paragraph + `.*\n#\n((?:#   .*\n)+)`).FindStringSubmatch(shipped(s.t, unitFile))
	require.NotNil(s.t, match, paragraph)
	return strings.ReplaceAll(match[1], "#   ", "")
}

// addNode installs the unit on a new machine.
func (s *site) addNode(node string) {
	s.addMachine(node)

	files := s.t.TempDir()
	docker(s.t, "cp", s.container("operator")+":/root/certs", files)
	docker(s.t, "cp", files+"/certs", s.container(node)+":/root")
	docker(s.t, "cp", "../../../"+unitFile, s.container(node)+":/root")
	s.shell(node, strings.ReplaceAll(s.instructions("On each machine"), "NAME", node))
}

// install follows the unit's opening comment, and connects as the operator.
func (s *site) install() {
	t := s.t
	s.shell("operator", s.instructions("Once, on your own machine"))
	for _, node := range founders {
		s.addNode(node)
	}
	s.shell("operator", s.instructions("Then, on the first day"))

	authority := x509.NewCertPool()
	require.True(t, authority.AppendCertsFromPEM([]byte(s.shell("operator", "cat certs/operator/ca.crt"))))
	s.api = &api{
		client: newClient(t, &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authority, ServerName: dnsName}}),
		token:  s.shell("operator", "cat certs/operator/token"),
		url:    func(node string) string { return "https://" + s.address(node) },
	}
}

func (s *site) crashLeader(l *ledgerLoad) {
	leader := s.leader(s.t)
	l.during(s.t, "the leader crashes", failoverPause, founders, func() {
		s.shell(leader, "systemctl kill --signal KILL stele")
		s.waitForProperty(leader, "NRestarts", "1")
		s.waitInSync(s.t, founders...)
	})
}

// hangUp sends c the signal with which other services are asked to reload.
func (s *site) hangUp(l *ledgerLoad) {
	process := s.property("c", "MainPID")
	l.during(s.t, "a hangup", plannedPause, founders, func() { s.shell("c", "systemctl kill --signal HUP stele") })
	require.Equal(s.t, process, s.property("c", "MainPID"))
}

// stopWhileAnotherIsDown stops b, which must serve on until a is back.
func (s *site) stopWhileAnotherIsDown(l *ledgerLoad) {
	t := s.t
	l.during(t, "a stop that must wait", plannedPause, founders, func() {
		s.shell("a", "systemctl stop stele")
		s.shell("b", "systemctl stop --no-block stele")
		eventually(t, "b says that it waits", func() error {
			if problems, err := s.call("c", "GET", "/problems", ""); !strings.Contains(problems, "stop_waiting") {
				return fmt.Errorf("the problems are %s, and the error is %v", problems, err)
			}
			return nil
		})
		l.waitForWrites(t, "b", "c")
		require.Equal(t, "deactivating", s.property("b", "ActiveState"))

		s.shell("a", "systemctl start stele")
		s.waitForProperty("b", "ActiveState", "inactive")
		require.Equal(t, "success", s.property("b", "Result"))

		s.shell("b", "systemctl start stele")
		s.waitInSync(t, founders...)
	})
}

func (s *site) rebootAll(l *ledgerLoad) {
	t := s.t
	var reboots sync.WaitGroup
	for _, node := range founders {
		s.shell(node, "journalctl --rotate --vacuum-time=1us")
		reboots.Go(func() {
			_, err := try("docker", "restart", "-t", "400", s.container(node))
			assert.NoError(t, err)
		})
	}
	reboots.Wait()
	for _, node := range founders {
		s.waitForBoot(node)
	}
	l.resumes(t, "after a reboot of all")

	for _, node := range founders {
		require.Contains(t, s.shell(node, "journalctl -u stele"), "stele.service: Deactivated successfully")
	}
}

// remove decommissions c. It takes a fourth machine to hold the replicas of c.
func (s *site) remove(l *ledgerLoad) {
	t := s.t
	s.shell("operator", s.instructions("To add a machine d"))
	l.during(t, "d replaces c", plannedPause, others("c"), func() {
		s.addNode("d")
		s.waitInSync(t, "d")
		s.shell("operator", "stele decommission -name c -wait -cert-dir certs/operator -http "+dnsName+":8100")
		s.waitForProperty("c", "ActiveState", "failed")
	})

	// A unit that waits for its restart is "activating", and never "failed".
	require.Equal(t, "3", s.property("c", "ExecMainStatus"))
	require.Equal(t, "0", s.property("c", "NRestarts"))
	require.ElementsMatch(t, []string{"a", "b", "d"}, s.members(t))
}

func TestTheUnitUnderSystemd(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.install()
	l := startLedger(t, s.api)

	s.hangUp(l)
	s.crashLeader(l)
	s.stopWhileAnotherIsDown(l)
	s.rebootAll(l)
	s.remove(l)
	l.verify(t, "a", "b", "d")
}
