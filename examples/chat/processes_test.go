//go:build integration && unix

package main

import (
	"fmt"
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

// A deployment runs the program as processes. Each keeps its address and its directory.
type deployment struct {
	t       *testing.T
	program string
	dir     string
	members []string // none for a single node
	nodes   []client
	running []*child.Process
}

func deploy(t *testing.T, nodes int) *deployment {
	d := &deployment{
		t:       t,
		program: filepath.Join(t.TempDir(), "chat"),
		dir:     t.TempDir(),
		running: make([]*child.Process, nodes),
	}
	out, err := exec.CommandContext(t.Context(), "go", "build", "-o", d.program, ".").CombinedOutput()
	require.NoError(t, err, "%s", out)

	d.chooseAddresses(nodes)
	for i := range nodes {
		d.start(i)
	}
	for i := range nodes {
		d.awaitReady(i)
	}
	return d
}

func (d *deployment) chooseAddresses(nodes int) {
	via := &http.Transport{}
	d.t.Cleanup(via.CloseIdleConnections)

	for i, addr := range freeport.Addrs(d.t, nodes) {
		d.nodes = append(d.nodes, client{via: via, addr: addr})
		if nodes > 1 {
			d.members = append(d.members, fmt.Sprintf("n%d=%s", i, addr))
		}
	}
}

func (d *deployment) start(i int) {
	args := append([]string{"-name", fmt.Sprint("n", i), "-addr", d.nodes[i].addr}, d.members...)
	cmd := exec.Command(d.program, args...)
	cmd.Dir = d.dir
	if len(d.members) > 0 {
		cmd.Env = append(os.Environ(), "STELE_SECRET=the-members-secret")
	}
	d.running[i] = child.StartIn(d.t, cmd, d.logPath(i))
}

func (d *deployment) logPath(i int) string { return filepath.Join(d.dir, fmt.Sprint(i, ".log")) }

func (d *deployment) awaitReady(i int) {
	d.t.Helper()
	require.EventuallyWithT(d.t, func(c *assert.CollectT) {
		_, err := d.nodes[i].call(d.t.Context(), "GET", "/ready", "")
		assert.NoError(c, err)
	}, loadPatience, 100*time.Millisecond)
}

// stop returns the exit status after a signal.
func (d *deployment) stop(i int, signal os.Signal) int {
	require.NoError(d.t, d.running[i].Signal(signal))
	return d.running[i].Wait()
}

func TestThreeProcessesAreKilledAndStopped(t *testing.T) {
	longtest.Skip(t)
	d := deploy(t, 3)
	l := startLoad(t, d.nodes)

	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		for i := range 3 {
			l.progress(60)
			if status := d.stop(i, signal); signal == syscall.SIGTERM {
				require.Zero(t, status)
			}
			l.progress(60)
			d.start(i)
			d.awaitReady(i)
		}
		l.addFollowers()
	}
	l.check()
}

func TestANodeThatCannotBeSparedSaysHowToStopIt(t *testing.T) {
	longtest.Skip(t)
	d := deploy(t, 3)
	require.Zero(t, d.stop(0, syscall.SIGTERM))

	require.NoError(t, d.running[1].Signal(syscall.SIGTERM))
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		log, err := os.ReadFile(d.logPath(1))
		assert.NoError(c, err)
		assert.Contains(c, string(log), "to stop at once")
	}, 30*time.Second, 100*time.Millisecond)

	require.Equal(t, -1, d.stop(1, syscall.SIGTERM), "the second signal kills it")
}

// With -artifacts, this test keeps a screenshot.
func TestTwoBrowsersChat(t *testing.T) {
	tabs := []*browser.Tab{browser.Start(t), browser.Start(t)}
	d := deploy(t, 1)

	await := func(tab *browser.Tab, expression, want string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); tab.Eval(expression) != want && time.Now().Before(deadline); {
			time.Sleep(50 * time.Millisecond)
		}
		require.Equal(t, want, tab.Eval(expression))
	}
	awaitTexts := func(tab *browser.Tab, texts ...string) {
		t.Helper()
		await(tab, `[...document.querySelectorAll('#messages span')].map(e => e.textContent).join()`, strings.Join(texts, ","))
	}
	send := func(tab *browser.Tab, text string) {
		tab.Fill("text", text)
		tab.Eval(`document.getElementById('send').click()`)
		await(tab, `document.getElementById('send').disabled`, "false")
	}

	texts := numbers(1, 55)
	for _, text := range texts {
		_, err := d.nodes[0].post(t.Context(), "lobby", "", text)
		require.NoError(t, err)
	}
	for i, tab := range tabs {
		tab.Open("http://" + d.nodes[0].addr)
		tab.Fill("from", fmt.Sprint("<i>window ", i+1))
		awaitTexts(tab, texts[5:]...)
		tab.Eval(`document.getElementById('older').click()`)
		awaitTexts(tab, texts...)
		await(tab, `document.getElementById('older').hidden`, "true")
	}

	texts = append(texts, "<img src=x onerror=alert(1)> is <b>text</b>")
	send(tabs[0], texts[55])
	awaitTexts(tabs[1], texts...)
	require.Equal(t, "0", tabs[1].Eval(`document.querySelectorAll('#messages img, #messages i').length`))

	// A message that fails stays in its field, and the windows resume without a gap or a repeat.
	require.Zero(t, d.stop(0, syscall.SIGTERM))
	texts = append(texts, "sent twice")
	send(tabs[1], "sent twice")
	require.NotEmpty(t, tabs[1].Eval(`document.getElementById('failure').textContent`))
	d.start(0)
	d.awaitReady(0)
	tabs[1].Eval(`document.getElementById('send').click()`)
	for _, tab := range tabs {
		awaitTexts(tab, texts...)
	}
	tabs[0].Screenshot(filepath.Join(t.ArtifactDir(), "chat.png"))

	// A hidden page closes its stream, and catches up when it is shown again.
	const setHidden = `Object.defineProperty(document, 'hidden', {value: %t, configurable: true});
		document.dispatchEvent(new Event('visibilitychange'))`
	tabs[1].Eval(`EventSource.prototype.close = (close => function() { window.streamClosed = true; close.call(this) })(EventSource.prototype.close); ''`)
	tabs[1].Eval(fmt.Sprintf(setHidden, true))
	await(tabs[1], `window.streamClosed === true`, "true")

	texts = append(texts, "while hidden")
	send(tabs[0], "while hidden")
	awaitTexts(tabs[0], texts...)
	awaitTexts(tabs[1], texts[:len(texts)-1]...)
	tabs[1].Eval(fmt.Sprintf(setHidden, false))
	awaitTexts(tabs[1], texts...)

	tabs[0].Eval(`window.confirm = () => true; document.getElementById('remove').click()`)
	awaitTexts(tabs[1])
	require.Contains(t, tabs[1].Text(), "The room was deleted")
	send(tabs[0], "anew")
	awaitTexts(tabs[1], "anew")

	tabs[0].Open("http://" + d.nodes[0].addr + "/?room=No+Room")
	await(tabs[0], `document.getElementById('status').textContent.includes('want 1 to 64')`, "true")
}
