package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"
)

// settings are those of every machine, from the first day on.
var settings = []string{"-disposable", "-stop-wait", "2m", "-stop-delay", "1s", "-delete-grace", "72h"}

// A release is a version of the shop.
type release string

const (
	goodRelease release = "good"
	badRelease  release = "bad" // crashes after 10 s
)

// A fleet starts and stops machines, and lists them in a file for discovery.
type fleet struct {
	dir     string
	token   string // of the admin API
	secret  string // of the members
	started int

	mu       sync.Mutex
	machines []*machine
}

// A machine is a process with a directory and three addresses.
type machine struct {
	name, dir         string
	peer, admin, shop string
	process           *exec.Cmd
}

func (f *fleet) list() []*machine {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.machines)
}

func (f *fleet) registry() string { return filepath.Join(f.dir, "registry") }

func (f *fleet) secretFile() string { return filepath.Join(f.dir, "secret") }

// publish replaces the list of machines.
func (f *fleet) publish(machines []*machine) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.machines = machines

	var addrs []byte
	for _, m := range machines {
		addrs = fmt.Appendln(addrs, m.peer)
	}
	if err := os.WriteFile(f.registry()+".new", addrs, 0o600); err != nil {
		return err
	}
	return os.Rename(f.registry()+".new", f.registry())
}

// add starts n machines with empty disks.
func (f *fleet) add(ctx context.Context, r release, n int) ([]*machine, error) {
	before := len(f.list())
	for range n {
		if err := f.start(ctx, r); err != nil {
			return nil, err
		}
	}
	return f.list()[before:], nil
}

func (f *fleet) start(ctx context.Context, r release) error {
	f.started++
	m := &machine{name: fmt.Sprint("machine-", f.started)}
	m.dir = filepath.Join(f.dir, m.name)
	if err := pickPorts(&m.peer, &m.admin, &m.shop); err != nil {
		return err
	}

	program, err := os.Executable()
	if err != nil {
		return err
	}
	output, err := os.Create(m.dir + ".log")
	if err != nil {
		return err
	}
	defer output.Close()

	// These differ only because the processes share one real machine.
	own := []string{"-name", m.name, "-dir", m.dir, "-listen", m.peer, "-http", m.admin, "-serve", m.shop}
	m.process = exec.CommandContext(ctx, program, slices.Concat(settings, own)...)
	m.process.Env = []string{
		"FLEET_REGISTRY=" + f.registry(),
		"FLEET_RELEASE=" + string(r),
		"STELE_SECRET_FILE=" + f.secretFile(),
		"STELE_TOKEN=" + f.token,
	}
	m.process.Stderr = output
	if err := m.process.Start(); err != nil {
		return err
	}
	return f.publish(append(f.list(), m))
}

// await waits until some machines pass their probes.
func await(ctx context.Context, machines []*machine, probes ...string) error {
	for _, probe := range probes {
		passes := func(m *machine) bool { return succeeds(ctx, http.MethodGet, m.admin+probe) }
		for waiting := slices.Clone(machines); len(waiting) > 0; waiting = slices.DeleteFunc(waiting, passes) {
			if ctx.Err() != nil {
				return fmt.Errorf("%s does not pass %s: %w", waiting[0].name, probe, ctx.Err())
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	return nil
}

// remove kills a machine, and deletes its disk. A real orchestrator should send SIGTERM first, which
// keeps three copies of everything throughout.
func (f *fleet) remove(m *machine) error {
	m.kill()
	if err := os.RemoveAll(m.dir); err != nil {
		return err
	}
	return f.publish(slices.DeleteFunc(f.list(), func(other *machine) bool { return other == m }))
}

// kill ends the example. After SIGTERM, the last three machines would wait for successors.
func (f *fleet) kill() {
	for _, m := range f.list() {
		m.kill()
	}
}

func (m *machine) kill() {
	_ = m.process.Process.Kill() // it may have exited
	_ = m.process.Wait()
}

// pickPorts sets each address to a free port on loopback.
func pickPorts(addrs ...*string) error {
	for _, addr := range addrs {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
		defer listener.Close()
		*addr = listener.Addr().String()
	}
	return nil
}

// succeeds reports whether a request gets the status 200.
func succeeds(ctx context.Context, method, target string) bool {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+target, nil)
	if err != nil {
		return false
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return false
	}
	defer response.Body.Close()

	_, _ = io.Copy(io.Discard, response.Body) // so that the connection is reused
	return response.StatusCode == http.StatusOK
}
