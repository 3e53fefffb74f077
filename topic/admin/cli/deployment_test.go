//go:build integration

package cli

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/certdir"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/command/daemon"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// requireCertified requires the certificate in a member's directory to have all of some names.
func requireCertified(t *testing.T, dir string, hosts []string) {
	entries, err := certdir.List(dir)
	require.NoError(t, err)
	require.NotEmpty(t, hosts)
	require.Subset(t, entries[0].Names, hosts)
}

func TestSystemdUnit(t *testing.T) {
	find := func(pattern string) string { return fromExample(t, "stele.service", pattern) }
	certs := t.TempDir()
	mustRun(t, "", append(strings.Fields(find(`stele (cert init .*)`)), "-dir", certs)...)
	member := filepath.Join(certs, "members", "a")

	command := strings.NewReplacer("\\\n", "", "%l", "a", "/etc/stele", member).Replace(find(`ExecStart=\S+ node ((?:.*\\\n)*.*)`))
	n, err := parseNode(append(strings.Fields(command), "-advertise", "127.0.0.1:7942"), console{err: io.Discard})
	require.NoError(t, err)
	requireCertified(t, member, n.Admin.Hosts)
	requireAccountable(t, n)
	require.Equal(t, "/var/lib/"+find(`StateDirectory=(.*)`), n.Config.Dir)

	limit, err := time.ParseDuration(find(`TimeoutStopSec=(\d+)`) + "s")
	require.NoError(t, err)
	require.Greater(t, limit, n.StopDelay+n.StopWait+n.StopTimeout)
	require.Equal(t, fmt.Sprint(cmdline.ExitRemoved, cmdline.ExitFenced, cmdline.ExitApply), find(`RestartPreventExitStatus=(.*)`))
}

// requireAccountable requires a node to have a token, to log what it is used for, and to let deletions be undone.
func requireAccountable(t *testing.T, n *daemon.Flags) {
	require.NotEmpty(t, n.Admin.Token)
	require.False(t, n.Admin.Insecure)
	require.True(t, n.Audit)
	require.Positive(t, n.Config.DeleteGrace)
}

// requireOpensReleasedVolumes requires the cluster name and the directory that released manifests have used.
func requireOpensReleasedVolumes(t *testing.T, n *daemon.Flags, dir string) {
	require.Equal(t, "example", n.Config.Cluster)
	require.Equal(t, dir, n.Config.Dir)
}

var manifests = []string{"kubernetes.yaml", "deployment.yaml"}

func TestDockerfileSuitsTheManifests(t *testing.T) {
	find := func(pattern string) string { return fromExample(t, "Dockerfile", pattern) }
	require.FileExists(t, filepath.Join("../../..", find(`build \$stele/(topic/archive/\S+)`), "main.go"))

	var programs []string
	for dir := range strings.FieldsSeq(find(`ARG PACKAGES="(.*)"`) + " " + find(`false\) build \$stele/(\S+)`)) {
		require.FileExists(t, filepath.Join("../../..", dir, "main.go"))
		programs = append(programs, filepath.Base(dir))
	}
	require.Contains(t, programs, "cluster", "released manifests run it")

	for _, file := range manifests {
		require.Equal(t, fromExample(t, file, `image: (\S+)`), find(`docker build .* -t (\S+)`))
		require.Equal(t, fromExample(t, file, `runAsUser: (\d+)`), find(`USER (\d+)`))
		require.Contains(t, programs, fromExample(t, file, `exec (\S+) node`))
	}

	module, err := os.ReadFile("../../../go.mod")
	require.NoError(t, err)
	require.Contains(t, string(module), "\ngo "+find(`ARG GO_IMAGE=golang:(\S+)`))
}

func TestManifestsMeetTheRestrictedPodStandard(t *testing.T) {
	for _, file := range manifests {
		text := fromExample(t, file, `(?s)(.*)`)
		require.Equal(t, 1, strings.Count(text, " image: "), "each container needs the settings")

		for _, required := range []string{
			"\n        runAsNonRoot: true\n",
			"\n        seccompProfile: {type: RuntimeDefault}\n",
			"\n            allowPrivilegeEscalation: false\n",
			"\n            capabilities: {drop: [ALL]}\n",
		} {
			require.Contains(t, text, required, file)
		}
		require.NotRegexp(t, `\b(host(Network|PID|IPC|Path|Port)|privileged|sysctls|procMount|nfs):`, text, file)
	}
}

func TestManifestsHaveAServiceOfReadyPods(t *testing.T) {
	for _, file := range manifests {
		spec := fromExample(t, file, `(?s)name: stele-http\n(.*?)\n---`)
		require.Contains(t, spec, "port: "+fromExample(t, file, `-http :(\d+)`))
		require.NotContains(t, spec, "publishNotReadyAddresses", "that would defeat -stop-delay")
	}
}

func TestManifestsSurviveABadRelease(t *testing.T) {
	for _, file := range manifests {
		require.Equal(t, "60", fromExample(t, file, `\n  minReadySeconds: (\d+)`))
		require.NotContains(t, fromExample(t, file, `(?s)(.*)`), "kind: PersistentVolumeClaim", "kubectl delete -f would take the archive")

		archive := fromExample(t, file, `kubectl apply -f (\S+)`)
		require.Equal(t, fromExample(t, archive, `name: (\S+)`), fromExample(t, file, `claimName: ([\w-]+)`))
	}
}

func fromDeployment(t *testing.T, pattern string) string {
	return fromExample(t, "deployment.yaml", pattern)
}

func deploymentSeconds(t *testing.T, field string) time.Duration {
	d, err := time.ParseDuration(fromDeployment(t, field+`: (\d+)`) + "s")
	require.NoError(t, err)
	return d
}

func TestDeploymentCommand(t *testing.T) {
	platform.NeedUnix(t, "sh")
	secrets := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(secrets, "rules"), []byte(fromDeployment(t, `(?s)rules: \|\n(.*?)\n---`)), 0o600))
	script := strings.NewReplacer(
		"#   ", "",
		"openssl rand -base64 32", "echo 0123456789abcdef",
		"exec stele node", "echo",
		"/etc/stele", secrets,
		"/data/", secrets+"/",
	).Replace(fromDeployment(t, `(?s)#   (echo .*?)kubectl`) + fromDeployment(t, `(?s)- \|\n(.*?)\n +ports:`))

	for ip, addr := range map[string]string{"127.0.0.2": "127.0.0.2:7100", "::1": "[::1]:7100"} {
		sh := exec.Command("sh", "-c", script)
		sh.Dir = secrets
		sh.Env = []string{"POD=stele-5d8f-x2x", "IP=" + ip, "NAMESPACE=default", "DOMAIN=cluster.local"}
		out, err := sh.Output()
		require.NoError(t, err)
		n, err := parseNode(strings.Fields(string(out)), console{err: io.Discard})
		require.NoError(t, err)

		require.True(t, n.Config.Disposable)
		require.Equal(t, addr, n.Config.Advertise)
		require.Equal(t, []string{"stele.default.svc.cluster.local:7100"}, n.Config.Join)
		require.Greater(t, deploymentSeconds(t, "terminationGracePeriodSeconds"), n.StopDelay+n.StopWait+n.StopTimeout)

		requireAccountable(t, n)
		keyring, err := n.Config.LoadSecrets()
		require.NoError(t, err)
		require.Len(t, keyring.Members, 1)
		require.Nil(t, n.TLS, "the probes use HTTP")

		require.True(t, n.Archive.Restore.Given())
		requireOpensReleasedVolumes(t, n, secrets+"/stele")
		require.Equal(t, n.Config.Cluster, fromDeployment(t, `archive init .*-cluster (\S+)`))
	}
}

func TestDeploymentReplacesOnePodAtATime(t *testing.T) {
	require.Equal(t, "{maxSurge: 1, maxUnavailable: 0}", fromDeployment(t, `rollingUpdate: (.*)`))
	require.Equal(t, "1", fromDeployment(t, `(?s)kind: PodDisruptionBudget.*?maxUnavailable: (\S+)`))
	require.Equal(t, "true", fromDeployment(t, `clusterIP: None\s+publishNotReadyAddresses: (\S+)`))

	require.Equal(t, "/in-sync", fromDeployment(t, `startupProbe:\s+httpGet: {path: (\S+),`))
	require.Positive(t, deploymentSeconds(t, "initialDelaySeconds"))
	require.Greater(t, deploymentSeconds(t, "failureThreshold"), 7*24*time.Hour, "even at one probe a second")
	require.Greater(t, deploymentSeconds(t, "progressDeadlineSeconds"), deploymentSeconds(t, "terminationGracePeriodSeconds"))
}
