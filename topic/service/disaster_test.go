package service

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/archive"
)

// TestBankProcess is a process of TestLossOfAllDisks. It prints each transaction that it has committed.
func TestBankProcess(t *testing.T) {
	args := strings.Fields(os.Getenv("BANK_ARGS"))
	if len(args) == 0 {
		t.Skip("it is started by TestLossOfAllDisks")
	}
	ctx, stop := context.WithCancel(t.Context())
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); stop() }() // it ends with its parent
	require.NoError(t, Run(ctx, flag.NewFlagSet("", flag.ContinueOnError), args, stele.Config{Cluster: "bank", DiskReserve: -1}, func(ctx context.Context, s *Service) error {
		for _, name := range []string{"debits", "credits"} {
			if _, err := s.Node.EnsureTopic(ctx, name, stele.TopicConfig{Partitions: 3}); err != nil {
				return err
			}
		}
		for w := 0; w < 4 && !slices.Contains(args, "-restore-archive"); w++ {
			s.Go("transfers", func(ctx context.Context) error {
				for i := 0; ctx.Err() == nil; i++ {
					r := feature.Keyed(fmt.Sprintf("%s-%d-%d", s.Node.Name(), w, i))[0]
					if s.Transact(ctx, func(ctx context.Context, tx *stele.Tx) error {
						return errors.Join(tx.Produce(ctx, "debits", r), tx.Produce(ctx, "credits", r))
					}) == nil {
						fmt.Printf("committed %s %d\n", r.Value, time.Now().UnixMilli())
					}
					time.Sleep(5 * time.Millisecond)
				}
				return nil
			})
		}
		return nil
	}))
}

// A bank is three processes of TestBankProcess.
type bank struct {
	*testing.T
	dir       string
	raft, web []string
	processes []*exec.Cmd
	reading   sync.WaitGroup
	committed sync.Map // the time of each value
}

func (b *bank) start(args string) {
	peers := fmt.Sprintf("n0=%s,n1=%s,n2=%s", b.raft[0], b.raft[1], b.raft[2])
	for i := range 3 {
		cmd := exec.Command(os.Args[0], "-test.run=^TestBankProcess$")
		cmd.Env = append(os.Environ(), fmt.Sprintf("BANK_ARGS=-name n%d -peers %s -http %s -serve= -log warn -dir %s/disks/%[1]d -archive %[4]s/archive %s", i, peers, b.web[i], b.dir, args))
		cmd.Stderr = b.Output()
		_, err := cmd.StdinPipe()
		require.NoError(b, err)
		out, err := cmd.StdoutPipe()
		require.NoError(b, err)
		require.NoError(b, cmd.Start())
		b.processes = append(b.processes, cmd)
		b.reading.Go(func() {
			for lines := bufio.NewScanner(out); lines.Scan(); {
				var value string
				var ms int64
				if _, err := fmt.Sscanf(lines.Text(), "committed %s %d", &value, &ms); err == nil {
					b.committed.Store(value, time.UnixMilli(ms))
				}
			}
		})
	}
	for i := range 3 {
		require.Eventually(b, func() bool { return strings.Contains(b.get(i, "/ready"), `"code":"ready"`) }, 2*time.Minute, 200*time.Millisecond)
	}
}

func (b *bank) kill() {
	for _, cmd := range b.processes {
		_ = cmd.Process.Kill()
	}
	b.reading.Wait()
	for _, cmd := range b.processes {
		_ = cmd.Wait() // it reports the kill
	}
	b.processes = nil
}

func (b *bank) get(node int, path string) string {
	defer http.DefaultClient.CloseIdleConnections()
	response, err := http.Get("http://" + b.web[node] + path)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body) // a part does not match
	return string(body)
}

// All nodes of a service are killed under load, and lose their disks.
func TestLossOfAllDisks(t *testing.T) {
	longtest.Skip(t)
	const every = 10 * time.Second
	b := &bank{T: t, dir: t.TempDir()}
	var ports []net.Listener
	for range 6 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		ports = append(ports, l)
	}
	for i := range 3 {
		b.raft, b.web = append(b.raft, ports[i].Addr().String()), append(b.web, ports[3+i].Addr().String())
		require.NoError(t, errors.Join(ports[i].Close(), ports[3+i].Close()))
	}
	defer b.kill()
	b.start("")
	time.Sleep(4*every + every*8/10)
	paused := regexp.MustCompile(`(?m)^stele_archive_paused_seconds_total.* (\S+)$`).FindStringSubmatch(b.get(0, "/metrics"))
	killed := time.Now()
	b.kill()
	require.NoError(t, os.RemoveAll(filepath.Join(b.dir, "disks")))

	var intervals []time.Duration
	next := killed
	for p, err := range archive.Points(t.Context(), archive.Dir(filepath.Join(b.dir, "archive")), "") {
		require.NoError(t, err)
		intervals, next = append(intervals, next.Sub(p.Time).Round(time.Millisecond)), p.Time
	}
	b.start("-restore-archive latest")
	client, err := stele.Connect(t.Context(), stele.ClientConfig{Cluster: "bank", Addrs: b.raft})
	require.NoError(t, err)
	defer client.Abort()
	values := func(topic string) []string {
		return slices.Sorted(strings.FieldsSeq(feature.On(t, client).Text(topic)))
	}
	debits := values("debits")
	require.True(t, slices.Equal(debits, values("credits")), "a transaction is torn")
	require.Len(t, slices.Compact(slices.Clone(debits)), len(debits), "a transaction is repeated")
	committed, missing, oldest := 0, 0, killed
	for value, at := range b.committed.Range {
		committed++
		if _, found := slices.BinarySearch(debits, value.(string)); !found {
			missing++
			if at.(time.Time).Before(oldest) {
				oldest = at.(time.Time)
			}
		}
	}
	t.Logf("%d of %d transactions are missing, from the last %v; the kill and the points were %v apart; deliveries paused for %s s",
		missing, committed, killed.Sub(oldest).Round(time.Millisecond), intervals, paused[1])
	require.Greater(t, committed-missing, 100)
	require.Less(t, killed.Sub(oldest), 2*every)
}
