package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/certdir"
	"github.com/stelelog/stele/internal/cmdline"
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
	require.Equal(t, "/var/lib/"+find(`StateDirectory=(.*)`), n.Config.Dir)

	limit, err := time.ParseDuration(find(`TimeoutStopSec=(\d+)`) + "s")
	require.NoError(t, err)
	require.Greater(t, limit, n.StopDelay+n.StopWait+n.StopTimeout)
	require.Equal(t, fmt.Sprint(cmdline.ExitRemoved, cmdline.ExitFenced, cmdline.ExitApply), find(`RestartPreventExitStatus=(.*)`))
}

func TestDockerfileSuitsTheManifest(t *testing.T) {
	find := func(pattern string) string { return fromExample(t, "Dockerfile", pattern) }
	require.Equal(t, fromManifest(t, `image: (\S+)`), find(`docker build .* -t (\S+)`))
	require.Equal(t, fromManifest(t, `runAsUser: (\d+)`), find(`USER (\d+)`))

	var programs []string
	for dir := range strings.FieldsSeq(find(`ARG PACKAGES="(.*)"`)) {
		require.FileExists(t, filepath.Join("../../..", dir, "main.go"))
		programs = append(programs, filepath.Base(dir))
	}
	require.Contains(t, programs, fromManifest(t, `exec (\S+) node`))

	module, err := os.ReadFile("../../../go.mod")
	require.NoError(t, err)
	require.Contains(t, string(module), "\ngo "+find(`FROM golang:(\S+)`))
}

func TestManifestHasAServiceOfReadyPods(t *testing.T) {
	spec := fromManifest(t, `(?s)name: stele-http\n(.*?)\n---`)
	require.Contains(t, spec, "port: "+fromManifest(t, `-http :(\d+)`))
	require.NotContains(t, spec, "publishNotReadyAddresses", "that would defeat -stop-delay")
}
