//go:build integration

package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// fromManifest returns the part of the StatefulSet manifest that pattern captures.
func fromManifest(t *testing.T, pattern string) string {
	return fromExample(t, "kubernetes.yaml", pattern)
}

// fromExample returns the part of a file of examples/cluster that pattern captures.
func fromExample(t *testing.T, file, pattern string) string {
	text, err := os.ReadFile("../../../examples/cluster/" + file)
	require.NoError(t, err)
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	require.NotNil(t, match, pattern)
	return string(match[1])
}

func TestManifestCommand(t *testing.T) {
	platform.NeedUnix(t, "sh")
	certs := t.TempDir()
	create := strings.Replace(fromManifest(t, `stele (cert init .*)`), "$(seq -s, -f stele-%g 0 19)", "stele-0,stele-2,stele-3,stele-10", 1)
	variables := strings.ReplaceAll(fromManifest(t, `(?s)#   (ns=.*?)stele cert init`), "#   ", "")
	expanded, err := exec.Command("sh", "-c", variables+"echo "+create).Output()
	require.NoError(t, err)
	mustRun(t, "", append(strings.Fields(string(expanded)), "-dir", certs)...)
	secrets := filepath.Join(certs, fromManifest(t, `--from-file=certs/(\S+)`))
	require.NoError(t, os.WriteFile(filepath.Join(secrets, "rules"), []byte(fromManifest(t, `(?s)rules: \|\n(.*?)\n---`)), 0o600))
	script := strings.Replace(fromManifest(t, `(?s)- \|\n(.*?)\n +ports:`), "exec stele node", "echo", 1)
	for pod, joins := range map[string]bool{"stele-0": false, "stele-2": false, "stele-3": true, "stele-10": true} {
		sh := exec.Command("sh", "-c", script)
		sh.Env = []string{"POD=" + pod, "NAMESPACE=default", "DOMAIN=" + fromManifest(t, `name: DOMAIN.*\s+value: (\S+)`)}
		out, err := sh.Output()
		require.NoError(t, err)
		args := strings.Fields(string(out))
		for i := range args {
			args[i] = strings.Replace(args[i], "/etc/stele", secrets, 1)
		}
		n, err := parseNode(args, console{err: io.Discard})
		require.NoError(t, err, pod)
		require.Equal(t, pod, n.Config.Name)
		requireAccountable(t, n)
		require.Subset(t, n.Admin.Hosts, []string{"stele-api.default.svc", "stele-http.default.svc"})
		requireCertified(t, secrets, append(n.Admin.Hosts, "stele-api", "stele-http"))
		for _, probe := range []string{"/in-sync", "/ready"} {
			overHTTPS := strings.Contains(fromManifest(t, `httpGet: \{path: `+probe+`(.*)`), "scheme: HTTPS")
			require.Equal(t, n.TLS != nil, overHTTPS, probe)
		}
		require.Equal(t, pod+".stele.default.svc.cluster.local:7100", n.Config.Advertise)
		grace, err := time.ParseDuration(fromManifest(t, `terminationGracePeriodSeconds: (\d+)`) + "s")
		require.NoError(t, err)
		require.Positive(t, n.StopWait)
		require.True(t, n.Archive.Restore.Given())
		requireOpensReleasedVolumes(t, n, "/data/stele")
		require.Equal(t, n.Config.Cluster, fromManifest(t, `archive init .*-cluster (\S+)`))
		require.Greater(t, grace, n.StopDelay+n.StopWait+n.StopTimeout)
		require.Equal(t, joins, len(n.Config.Join) > 0, pod)
	}
}

// get decodes a response into v, unless that is nil, and reports whether it is a 200.
func (p *process) get(path string, v any) bool {
	response, err := http.Get("http://" + p.http + path)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK && (v == nil || json.NewDecoder(response.Body).Decode(v) == nil)
}

// partitions returns the node's replicas by partition.
func (p *process) partitions() map[uint32]api.GroupAnswer {
	var status api.StatusAnswer
	require.True(p.t, p.get("/status", &status), p.name)
	replicas := map[uint32]api.GroupAnswer{}
	for _, g := range status.Groups {
		if g.Topic != "" {
			replicas[g.Partition] = g
		}
	}
	return replicas
}

// A majorityWatch checks that a majority of the processes is running and has caught up.
type majorityWatch struct {
	t     *testing.T
	nodes []*process

	sync.Mutex           // held during a sample
	history    [][]int64 // per sample and partition, the high watermark that a majority had
	floor      int       // index of a sample that the majority must not fall below
	last       map[replicaOf]int64
}

type replicaOf struct {
	process   *process
	partition uint32
}

// trail is the number of samples by which a replica that has caught up may lag.
const trail = 50

// sample reads the high watermarks of all processes.
func (w *majorityWatch) sample(partitions int) {
	w.Lock()
	defer w.Unlock()
	marks, before := make([][]int64, partitions), w.last
	w.last = map[replicaOf]int64{}
	for _, p := range w.nodes {
		var status api.StatusAnswer
		p.get("/status", &status) // a stopped process has no replicas
		for _, g := range status.Groups {
			if g.Topic == "lines" && g.Error == "" {
				r := replicaOf{p, g.Partition}
				elected := isLeader(g.Role) || g.Role == "candidate" // the role is read before the watermark
				w.last[r] = g.HighWatermark
				if elected && !g.Readable {
					w.last[r] = before[r] // a new leader reports none until it has committed an entry
				}
				marks[g.Partition] = append(marks[g.Partition], w.last[r])
			}
		}
	}
	now := make([]int64, partitions)
	for k, m := range marks {
		slices.Sort(m)
		if len(m) >= 2 {
			now[k] = m[len(m)-2]
		} else {
			now[k] = -1
		}
	}
	w.history = append(w.history, now)
	w.floor = max(w.floor, len(w.history)-trail)
	for k, want := range w.history[w.floor] {
		if !w.t.Failed() && now[k] < max(want, 0) {
			w.t.Errorf("sample %d: no majority of partition %d has offset %d: %v", len(w.history), k, want, marks[k])
		}
	}
}

// raiseFloor makes the latest sample the floor.
func (w *majorityWatch) raiseFloor() {
	w.Lock()
	defer w.Unlock()
	w.floor = max(len(w.history)-1, 0)
}

// TestRollout restarts three processes under load as Kubernetes would with the manifest:
// it signals the highest whatever the state of the others, and the next as soon as the
// probes of the last have passed. The lowest is down at first. The second loses its volume.
func TestRollout(t *testing.T) {
	longtest.Skip(t) // about a minute: a wiped node is admitted after 30 s
	defer http.DefaultClient.CloseIdleConnections()
	const partitions, patience = 6, 3 * time.Minute
	probes := []string{fromManifest(t, `startupProbe:\s+httpGet: {path: (\S+),`), fromManifest(t, `readinessProbe:\s+httpGet: {path: (\S+),`)}
	passProbes := func(p *process) {
		deadline := time.Now().Add(patience)
		for _, path := range probes {
			for ; !p.get(path, nil); time.Sleep(20 * time.Millisecond) {
				require.True(t, time.Now().Before(deadline), "%s never passes %s", p.name, path)
			}
		}
	}
	nodes := startProcesses(t, "-stop-wait", fromManifest(t, `-stop-wait (\S+)`))
	var service atomic.Pointer[string] // the addresses of the ready pods
	serve := func(except ...*process) {
		var addrs []string
		for _, p := range nodes {
			if !slices.Contains(except, p) {
				addrs = append(addrs, p.http)
			}
		}
		service.Store(new(strings.Join(addrs, ",")))
	}
	for _, p := range nodes {
		passProbes(p)
	}
	serve()
	mustRun(t, "", "create", "-topic", "lines", "-partitions", fmt.Sprint(partitions), "-http", *service.Load())

	// Each write has one attempt's outcome: produce fails rather than repeat what is in doubt.
	var acked atomic.Int64
	padding := strings.Repeat("x", 1000)
	write := func(first, lines int) {
		var in strings.Builder
		for i := range lines {
			fmt.Fprintf(&in, "%d:%s\n", first+i, padding)
		}
		addrs := strings.Split(*service.Load(), ",")
		k := first / lines % len(addrs)
		code, _, errs := runHere(t.Context(), strings.NewReader(in.String()),
			"produce", "-topic", "lines", "-key-separator", ":", "-timeout", "90s", "-http", strings.Join(slices.Concat(addrs[k:], addrs[:k]), ","))
		if assert.Zero(t, code, errs) {
			acked.Add(int64(lines))
		}
	}
	ctx, stopLoad := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stopLoad()
	load.Go(func() {
		for first := 0; ctx.Err() == nil; first += 12 {
			write(first, 12)
			time.Sleep(25 * time.Millisecond)
		}
	})
	for _, p := range nodes {
		for len(p.partitions()) < partitions {
			time.Sleep(20 * time.Millisecond)
		}
	}
	watch := &majorityWatch{t: t, nodes: nodes}
	load.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			watch.sample(partitions)
		}
	})

	for i, p := range slices.Backward(nodes) {
		watch.sample(partitions) // so that none spans both the last start and this stop
		down := nodes[0]
		if i == 2 {
			serve(down)
			require.Zero(t, down.end(syscall.SIGTERM))
			serve(down, p)
			require.NoError(t, p.Signal(syscall.SIGTERM))
			write(4e8, 20_000)
			time.Sleep(10 * time.Second) // the watch and the load notice if p stops
			require.True(t, p.get("/ready", nil), "it serves while its stop would cost the majority")
			down.start()
			require.Zero(t, p.Wait())
			passProbes(down)
			serve(p)
		} else {
			serve(p)
			require.Zero(t, p.end(syscall.SIGTERM))
		}
		if i == 1 {
			require.NoError(t, os.RemoveAll(p.dir))
		}
		other := nodes[(i+1)%len(nodes)]
		write((i+1)*1e8, 20_000) // a backlog
		if i == 2 {
			code, out, errs := runHere(t.Context(), nil, "can-stop", "-name", other.name, "-http", other.http)
			require.Equal(t, cmdline.ExitBlocked, code, errs)
			require.Contains(t, errs, "the metadata and 6 partition(s)")
			require.Contains(t, out, "lines/5\n")
		}
		missed := other.partitions()
		watch.sample(partitions)
		watch.raiseFloor()
		p.start()
		passProbes(p)
		serve()

		// The next node is about to stop, so this one must complete every majority.
		has := p.partitions()
		var cluster api.ClusterAnswer
		require.True(t, p.get("/members?local=true", &cluster))
		require.Len(t, missed, partitions)
		for k, before := range missed {
			require.GreaterOrEqual(t, has[k].HighWatermark, before.HighWatermark, "%s, partition %d", p.name, k)
		}
		newest := map[string]api.MemberInfo{}
		for _, m := range cluster.Members {
			newest[m.Name] = m
		}
		for _, m := range newest {
			require.Equal(t, "voter", m.Seat, "%+v", m)
			require.Equal(t, partitions, m.Replicas, "%+v", m)
		}
	}
	stopLoad()
	load.Wait()
	require.Equal(t, "b can stop\n", mustRun(t, "", "can-stop", "-name", "b", "-http", *service.Load()))
	lines := strings.Count(mustRun(t, "", "consume", "-topic", "lines", "-http", *service.Load()), "\n")
	require.EqualValues(t, acked.Load(), lines, "every write is there once")
	t.Logf("%d records, %d samples", lines, len(watch.history))

	// The set is deleted.
	for _, p := range nodes {
		require.NoError(t, p.Signal(syscall.SIGTERM))
	}
	for _, p := range nodes {
		require.Zero(t, p.Wait())
	}
}
