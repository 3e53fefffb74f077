//go:build integration && unix

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/browser"
	"github.com/stelelog/stele/internal/testkit/child"
	"github.com/stelelog/stele/internal/testkit/freeport"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

const token = "the-operators-token"

// A site is a directory in which the installed programs run.
type site struct {
	*testing.T
	bin, dir string
	env      []string
	nodes    map[string]*process
}

type process struct {
	raft, admin, serve string
	*child.Process
}

// newSite installs the programs, unless ORDERS_BIN names a directory that has them.
func newSite(t *testing.T) *site {
	longtest.Skip(t) // builds two programs, and waits in real time
	s := &site{T: t, bin: os.Getenv("ORDERS_BIN"), dir: t.TempDir(), nodes: map[string]*process{}}
	if s.bin == "" {
		s.bin = t.TempDir()
		install := exec.Command("go", "install", ".", "../../topic/admin/cmd/stele")
		install.Env = append(os.Environ(), "GOBIN="+s.bin)
		out, err := install.CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	var peers []string
	for _, name := range []string{"a", "b", "c", "d"} {
		p := &process{raft: freeport.Addr(t), admin: freeport.Addr(t), serve: freeport.Addr(t)}
		s.nodes[name], peers = p, append(peers, name+"="+p.raft+"@"+p.admin)
	}
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "secret"), []byte("the-members-secret"), 0o600))
	s.env = append(os.Environ(), "STELE_SECRET_FILE=secret", "STELE_TOKEN="+token, "STELE_PEERS="+strings.Join(peers[:3], ","))
	return s
}

func (s *site) start(name string, args ...string) {
	p := s.nodes[name]
	cmd := exec.Command(filepath.Join(s.bin, "orders"), append(args, "-name", name, "-serve", p.serve)...)
	cmd.Dir = s.dir
	cmd.Env = s.env
	p.Process = child.StartIn(s, cmd, filepath.Join(s.dir, name+".log"))
}

func (s *site) kill(name string) {
	if p := s.nodes[name]; p.Process != nil {
		_ = p.Kill() // it may have ended
	}
}

func (s *site) destroy(name string) {
	s.kill(name)
	require.NoError(s, os.RemoveAll(filepath.Join(s.dir, "orders-data", name)))
}

// stele runs the command and returns its standard output.
func (s *site) stele(args ...string) string {
	s.Helper()
	cmd := exec.Command(filepath.Join(s.bin, "stele"), args...)
	var stderr strings.Builder
	cmd.Dir, cmd.Env, cmd.Stderr = s.dir, append(s.env, "STELE_HTTP="+s.nodes["a"].admin+","+s.nodes["b"].admin), &stderr
	out, err := cmd.Output()
	require.NoError(s, err, "stele %v: %s", args, &stderr)
	return string(out)
}

func get(addr, path string) string {
	response, err := http.Get("http://" + addr + path)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(body))
}

func (s *site) await(want string, got func() string) {
	s.Helper()
	require.EventuallyWithT(s, func(t *assert.CollectT) { assert.Contains(t, got(), want) }, 3*time.Minute, 200*time.Millisecond)
}

func (s *site) awaitCode(code string, names ...string) {
	s.Helper()
	for _, name := range names {
		s.await(`"code":"`+code+`"`, func() string { return get(s.nodes[name].admin, "/ready") })
	}
}

// order places the orders with the IDs in [from, to) through a node, and waits until it serves them.
func (s *site) order(name string, from, to int) {
	s.Helper()
	for id := from; id < to; id++ {
		body := fmt.Sprintf(`{"ID":"%d","Email":"u%[1]d@example.com","Item":"tea"}`, id)
		response, err := http.Post("http://"+s.nodes[name].serve+"/orders", "application/json", strings.NewReader(body))
		require.NoError(s, err)
		text, _ := io.ReadAll(response.Body)
		response.Body.Close()
		require.Equal(s, http.StatusOK, response.StatusCode, "%s", text)
	}
	s.awaitOrders(name, from, to)
}

func (s *site) awaitOrders(name string, from, to int) {
	s.Helper()
	for id := from; id < to; id++ {
		s.await(fmt.Sprintf(`200 {"ID":"%d"`, id), func() string { return get(s.nodes[name].serve, fmt.Sprint("/orders/", id)) })
	}
}

func (s *site) awaitMails(n int) {
	s.Helper()
	s.await(fmt.Sprintf("[%d]", n), func() string {
		mails, _ := os.ReadDir(filepath.Join(s.dir, "mail"))
		return fmt.Sprintf("[%d]", len(mails))
	})
}

// TestOperate follows docs/tutorial.md, with real processes, the stele command and a browser. It restores a backup
// file, and leaves the archive to TestThreeLosses.
func TestOperate(t *testing.T) {
	tab := browser.Start(t)
	s := newSite(t)
	initial := []string{"a", "b", "c"}
	for _, name := range initial {
		s.start(name)
	}
	s.awaitCode("ready", initial...)

	t.Log("fix and redrive a dead letter")
	s.stele("queue", "configure", "-topic", "emails", "-name", "sender", "-max-attempts", "2")
	s.order("a", 0, 1)
	s.await("no such file or directory", func() string { return s.stele("queue", "dead-letters", "-topic", "emails", "-name", "sender") })
	require.NoError(t, os.Mkdir(filepath.Join(s.dir, "mail"), 0o700))
	tab.Open("http://operator:" + token + "@" + s.nodes["b"].admin + "/")
	tab.Click("sender")
	tab.Click("Dead letters")
	require.Contains(t, tab.Text(), "u0@example.com")
	tab.Click("Redrive all")
	tab.Fill("confirm", "sender")
	tab.Click("Confirm")
	s.awaitMails(1)

	t.Log("run the nightly report now")
	s.await("report", func() string { return s.stele("recurring", "list") })
	s.stele("recurring", "run", "-name", "report")
	s.await(" ok\n", func() string { return s.stele("recurring", "list") })

	t.Log("add a node")
	d := s.nodes["d"]
	s.start("d", "-join", s.nodes["a"].raft, "-advertise", d.raft, "-http", d.admin)
	s.awaitCode("ready", "d")
	s.order("d", 1, 40)
	require.Contains(t, s.stele("members"), d.raft)

	t.Log("replace a disk")
	s.destroy("c")
	s.start("c")
	s.order("b", 40, 70)
	s.awaitCode("ready", "c")
	s.order("c", 70, 100)

	t.Log("remove the added node")
	s.stele("decommission", "-name", "d", "-wait")
	require.Equal(t, 3, d.Wait())

	t.Log("back up, and lose every disk")
	s.awaitMails(100)
	s.stele("backup", "-out", "good.bak")
	s.order("a", 100, 110)
	for _, name := range initial {
		s.destroy(name)
	}

	t.Log("restore")
	s.env = append(s.env, "STELE_RESTORE=orders.bak")
	for _, name := range initial {
		s.start(name)
	}
	s.awaitCode("restore_failed", initial...)
	require.Contains(t, get(s.nodes["a"].serve, "/orders/1"), "503")
	good, err := os.ReadFile(filepath.Join(s.dir, "good.bak"))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, "orders.bak"), good[:len(good)-1], 0o600))
	s.await("corrupt", func() string { return get(s.nodes["a"].admin, "/ready") })
	require.NoError(t, os.Rename(filepath.Join(s.dir, "good.bak"), filepath.Join(s.dir, "orders.bak")))
	s.awaitCode("ready", initial...)
	s.awaitOrders("c", 0, 100)
	require.Contains(t, get(s.nodes["a"].serve, "/orders/100"), "404")

	t.Log("restart with the same setting")
	require.NoError(t, os.Remove(filepath.Join(s.dir, "orders.bak")))
	s.order("b", 100, 101)
	require.NoError(t, s.nodes["a"].Signal(syscall.SIGTERM))
	require.Zero(t, s.nodes["a"].Wait())
	s.start("a")
	s.awaitCode("ready", "a")

	var want, got []string
	for line := range strings.Lines(s.stele("scan", "-topic", "orders")) {
		var o Order
		require.NoError(t, json.Unmarshal([]byte(line), &o))
		got = append(got, o.ID)
	}
	for id := range 101 {
		want = append(want, fmt.Sprint(id))
	}
	require.ElementsMatch(t, want, got)
}
