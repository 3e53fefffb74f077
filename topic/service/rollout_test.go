package service

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/certdir"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/topic/auth"
)

// The manifest's arguments suit a service, whose drain fits into the grace period.
func TestManifestSuitsAService(t *testing.T) {
	platform.NeedUnix(t, "sh")
	manifest, err := os.ReadFile("../../examples/cluster/kubernetes.yaml")
	require.NoError(t, err)
	find := func(pattern string) string { return string(regexp.MustCompile(pattern).FindSubmatch(manifest)[1]) }
	certs, member := t.TempDir(), certdir.Request{Role: certdir.Members, Dir: "shared", Names: []string{"stele-1"}}
	_, err = certdir.Apply(certs, certdir.Change{Init: true, Add: []certdir.Request{member}, Valid: time.Hour}, time.Now())
	require.NoError(t, err)
	script, secrets := find(`(?s)- \|\n(.*?)\n +ports:`), filepath.Join(certs, "members", "shared")
	require.NoError(t, os.WriteFile(filepath.Join(secrets, "rules"), []byte(find(`(?s)rules: \|\n(.*?)\n---`)), 0o600))
	sh := exec.Command("sh", "-c", strings.NewReplacer("exec stele node", "echo -serve :8080", "/etc/stele", secrets).Replace(script))
	sh.Env = []string{"POD=stele-1", "NAMESPACE=shop", "DOMAIN=cluster.local"}
	args, err := sh.Output()
	require.NoError(t, err)
	noEnv := func(string) (string, bool) { return "", false }
	o, err := parse(flag.NewFlagSet("", flag.ContinueOnError), strings.Fields(string(args)), noEnv, stele.Config{Cluster: "shop"})
	require.NoError(t, err)
	require.Equal(t, "stele-1.stele.shop.svc.cluster.local:7100", o.node.Config.Advertise)
	require.NotEmpty(t, o.node.Config.TLS.ClientCAFile)
	for user, may := range map[string]bool{"token": true, "worker": false} {
		require.Equal(t, may, o.node.Config.Authorize(t.Context(), auth.Access{User: user, Operation: auth.Manage}))
	}
	grace, err := time.ParseDuration(find(`terminationGracePeriodSeconds: (\d+)`) + "s")
	require.NoError(t, err)
	require.Positive(t, o.node.StopWait)
	require.Positive(t, o.node.StopDelay)
	require.Contains(t, find(`(?s)name: stele-api\n(.*?)\n---`), "publishNotReadyAddresses: true", "operators need a pod during an outage")
	require.Greater(t, grace, o.node.StopDelay+o.node.StopWait+o.drainTime()+o.node.StopTimeout)
}

func TestServiceWaitsForItsTurnToStop(t *testing.T) {
	longtest.SkipSlow(t)
	var peers []string
	var ports []net.Listener
	for i := range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		peers, ports = append(peers, fmt.Sprintf("n%d=%s", i, l.Addr())), append(ports, l)
	}
	for _, l := range ports {
		require.NoError(t, l.Close())
	}
	type pod struct {
		stop    context.CancelFunc
		service chan *Service
		exit    chan error
	}
	dir := t.TempDir()
	start := func(i int) (p pod) {
		ctx, stop := context.WithCancel(t.Context())
		p = pod{stop, make(chan *Service, 1), make(chan error, 1)}
		f := flag.NewFlagSet("", flag.ContinueOnError)
		f.SetOutput(io.Discard)
		args := []string{"-name", fmt.Sprint("n", i), "-peers", strings.Join(peers, ","), "-http", "127.0.0.1:0", "-serve", "", "-stop-wait", "1m"}
		cfg := stele.Config{Cluster: "shop", Dir: filepath.Join(dir, args[1]), DiskReserve: -1}
		go func() {
			p.exit <- Run(ctx, f, args, cfg, func(_ context.Context, s *Service) error { p.service <- s; return nil })
		}()
		return p
	}
	pods := []pod{start(0), start(1), start(2)}
	var last *Service
	for _, p := range pods {
		select {
		case last = <-p.service:
			require.NoError(t, last.Node.WaitInSync(t.Context()))
		case err := <-p.exit:
			t.Fatal(err)
		}
	}
	pods[0].stop()
	require.NoError(t, <-pods[0].exit)

	pods[2].stop()
	require.Never(t, func() bool { return last.lifetime.Err() != nil }, 2*time.Second, 100*time.Millisecond, "it works on while a node is down")
	pods[0] = start(0)
	require.NoError(t, <-pods[2].exit)

	pods[0].stop()
	pods[1].stop()
	require.NoError(t, <-pods[0].exit)
	require.NoError(t, <-pods[1].exit)
}
