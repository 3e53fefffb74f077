//go:build unix

// Package browser drives headless Chromium in long tests, through the DevTools protocol on a pipe.
// The browser can reach only 127.0.0.1.
package browser

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// A Tab is a page of a browser. Its methods fail the test on errors, and are for its goroutine.
type Tab struct {
	t         testing.TB
	in        *os.File
	out       *bufio.Reader
	calls     int
	session   string
	downloads string
	events    []message // that were not awaited yet
}

type message struct {
	ID             int
	Method         string
	Params, Result json.RawMessage
	Error          json.RawMessage
}

type params = map[string]any

// Start starts a browser that runs until the test ends, or for 10 minutes. It skips the test
// unless long tests are enabled.
func Start(t testing.TB) *Tab {
	program := longtest.Program(t, "chromium", "chromium-browser", "google-chrome")
	profile := t.TempDir()
	downloads := t.TempDir()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	cmd := exec.CommandContext(ctx, program, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--hide-scrollbars",
		"--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server",
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--remote-debugging-pipe", "--user-data-dir="+profile)
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // Chromium refuses to start as root otherwise
	}
	commands, in, err := os.Pipe()
	require.NoError(t, err)
	out, responses, err := os.Pipe()
	require.NoError(t, err)
	cmd.ExtraFiles = []*os.File{commands, responses}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	err = cmd.Start()
	commands.Close()
	responses.Close()
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait() // it is killed
		in.Close()
		out.Close()
	})
	require.NoError(t, err)

	b := &Tab{t: t, in: in, out: bufio.NewReader(out), downloads: downloads}
	var opened struct{ TargetID, SessionID string }
	b.call("Browser.setDownloadBehavior", params{
		"behavior":      "allow",
		"downloadPath":  downloads,
		"eventsEnabled": true,
	}, nil)
	b.call("Target.createTarget", params{"url": "about:blank"}, &opened)
	b.call("Target.attachToTarget", params{"targetId": opened.TargetID, "flatten": true}, &opened)
	b.session = opened.SessionID
	b.call("Page.enable", nil, nil)
	b.Resize(1280)
	return b
}

func (b *Tab) read() (m message) {
	b.t.Helper()
	text, err := b.out.ReadBytes(0)
	require.NoError(b.t, err, "the browser has ended")
	require.NoError(b.t, json.Unmarshal(text[:len(text)-1], &m))
	require.NotEqual(b.t, "Page.javascriptDialogOpening", m.Method, "a script ran: %s", m.Params)
	return m
}

func (b *Tab) call(method string, args params, result any) {
	b.t.Helper()
	b.calls++
	request := params{"id": b.calls, "method": method}
	if args != nil {
		request["params"] = args
	}
	if b.session != "" {
		request["sessionId"] = b.session
	}
	text, err := json.Marshal(request)
	require.NoError(b.t, err)
	_, err = b.in.Write(append(text, 0))
	require.NoError(b.t, err)
	m := b.read()
	for ; m.ID != b.calls; m = b.read() {
		b.events = append(b.events, m)
	}
	require.Empty(b.t, string(m.Error), method)
	if result != nil {
		require.NoError(b.t, json.Unmarshal(m.Result, result))
	}
}

// await calls act, and returns the parameters of the first later event that matches.
func (b *Tab) await(act func(), matches func(message) bool) json.RawMessage {
	b.t.Helper()
	b.events = nil
	for act(); ; b.events = b.events[1:] {
		if len(b.events) == 0 {
			b.events = append(b.events, b.read())
		}
		if matches(b.events[0]) {
			return b.events[0].Params
		}
	}
}

func loaded(m message) bool { return m.Method == "Page.loadEventFired" }

// Open loads a URL, which may have a user and password.
func (b *Tab) Open(url string) {
	b.t.Helper()
	b.await(func() { b.call("Page.navigate", params{"url": url}, nil) }, loaded)
}

// Reload loads the page again, and sends its form again if it is the response to one.
func (b *Tab) Reload() {
	b.t.Helper()
	b.await(func() { b.call("Page.reload", params{}, nil) }, loaded)
}

// Eval returns the value of a JavaScript expression, as text.
func (b *Tab) Eval(expression string) string {
	b.t.Helper()
	var r struct {
		Result           struct{ Value any }
		ExceptionDetails json.RawMessage
	}
	b.call("Runtime.evaluate", params{"expression": expression, "returnByValue": true, "userGesture": true}, &r)
	require.Empty(b.t, string(r.ExceptionDetails), expression)
	return fmt.Sprint(r.Result.Value)
}

// Text returns the visible text of the page.
func (b *Tab) Text() string { return b.Eval("document.body.innerText") }

// Fill sets the form field with a name.
func (b *Tab) Fill(name, value string) {
	b.t.Helper()
	b.Eval(fmt.Sprintf(`document.querySelector('[name=%q]').value = %q`, name, value))
}

func (b *Tab) press(label string) {
	b.t.Helper()
	find := fmt.Sprintf(`[...document.querySelectorAll('a, button')]`+
		`.filter(e => e.textContent.trim().replace(/ [\d,]+$/, '') == %q || e.textContent == %[1]q)`, label)
	require.NotEqual(b.t, "0", b.Eval(find+".length"), "no %q in:\n%s", label, b.Text())
	b.Eval(find + "[0].click()")
}

// Click follows the first link or button with a label, ignoring a count after it, and waits for
// the next page.
func (b *Tab) Click(label string) {
	b.t.Helper()
	b.await(func() { b.press(label) }, loaded)
}

// Download is like Click for a download. It returns the file, or "" if the download fails.
func (b *Tab) Download(label string) string {
	b.t.Helper()
	var name struct{ SuggestedFilename string }
	end := b.await(func() { b.press(label) }, func(m message) bool {
		if m.Method == "Browser.downloadWillBegin" {
			require.NoError(b.t, json.Unmarshal(m.Params, &name))
		}
		return loaded(m) || (m.Method == "Browser.downloadProgress" && !strings.Contains(string(m.Params), "inProgress"))
	})
	if !strings.Contains(string(end), `"completed"`) {
		return ""
	}
	return filepath.Join(b.downloads, name.SuggestedFilename)
}

// Resize sets the width of the window, in pixels.
func (b *Tab) Resize(width int) {
	b.t.Helper()
	b.call("Emulation.setDeviceMetricsOverride", params{
		"width":             width,
		"height":            800,
		"deviceScaleFactor": 1,
		"mobile":            false,
	}, nil)
}

// Screenshot saves the whole page as a PNG file.
func (b *Tab) Screenshot(file string) {
	b.t.Helper()
	var image struct{ Data []byte }
	b.call("Page.captureScreenshot", params{"captureBeyondViewport": true}, &image)
	require.NoError(b.t, os.WriteFile(file, image.Data, 0o644))
}
