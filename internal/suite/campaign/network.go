//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// network is where the nodes are: all on loopback, or each in a namespace of
// its own behind a bridge, from which links between two nodes can be cut in one
// direction, while clients reach all of them.
type network struct {
	tag  string // of the names of what was made; empty: loopback
	cuts [][2]int
	made []([]string) // commands that take away what was made
}

// newNetwork makes namespaces for n nodes.
func newNetwork(n int) (*network, error) {
	w := &network{tag: fmt.Sprintf("s%d", os.Getpid())}
	if err := w.build(n); err != nil {
		w.close()
		return nil, err
	}
	return w, nil
}

// subnet has 254 addresses; another campaign at the same time has another.
func (w *network) subnet(host int) string {
	return fmt.Sprintf("10.%d.%d.%d", 200+os.Getpid()%50, os.Getpid()/50%256, host)
}

func (w *network) build(n int) error {
	// The bridge has a namespace of its own, because a machine that runs Docker forwards nothing in the default one.
	hub := w.tag + "hub"
	if err := w.addNamespace(hub); err != nil {
		return err
	}
	if err := all(
		[]string{"-n", hub, "link", "add", "br0", "type", "bridge"},
		[]string{"-n", hub, "link", "set", "br0", "up"},
		[]string{"link", "add", hub, "type", "veth", "peer", "name", "clients", "netns", hub},
	); err != nil {
		return err
	}

	// A namespace's links disappear only some time after it, and the next network of this process has the same names.
	w.made = append(w.made, []string{"link", "del", hub})
	if err := all(
		[]string{"-n", hub, "link", "set", "clients", "master", "br0", "up"},
		[]string{"addr", "add", w.subnet(254) + "/24", "dev", hub},
		[]string{"link", "set", hub, "up"},
	); err != nil {
		return err
	}

	for i := range n {
		ns := w.namespace(i)
		port := fmt.Sprint("node", i)
		if err := w.addNamespace(ns); err != nil {
			return err
		}
		if err := all(
			[]string{"-n", hub, "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", ns},
			[]string{"-n", hub, "link", "set", port, "master", "br0", "up"},
			[]string{"-n", ns, "addr", "add", w.subnet(i+1) + "/24", "dev", "eth0"},
			[]string{"-n", ns, "link", "set", "lo", "up"},
			[]string{"-n", ns, "link", "set", "eth0", "up"},
		); err != nil {
			return err
		}
	}
	return nil
}

func (w *network) addNamespace(name string) error {
	if err := ip("netns", "add", name); err != nil {
		return err
	}
	w.made = append(w.made, []string{"netns", "del", name})
	return nil
}

func (w *network) namespace(node int) string { return fmt.Sprintf("%sn%d", w.tag, node) }

// inside gives the command line that runs one in a node's namespace.
func (w *network) inside(node int, args ...string) []string {
	if w.tag == "" {
		return args
	}
	return append([]string{"ip", "netns", "exec", w.namespace(node)}, args...)
}

// addr is where a node has its n-th port.
func (w *network) addr(node, n int, free []string) string {
	if w.tag == "" {
		return free[2*node+n]
	}
	return fmt.Sprintf("%s:%d", w.subnet(node+1), 7100+1000*n)
}

// cut drops what a node sends to another, from now on, also of connections
// that exist.
func (w *network) cut(from, to int) error {
	for _, c := range w.cuts {
		if c == [2]int{from, to} {
			return nil
		}
	}
	w.cuts = append(w.cuts, [2]int{from, to})
	return ip("-n", w.namespace(from), "route", "add", "blackhole", w.subnet(to+1)+"/32")
}

// heal takes all cuts away.
func (w *network) heal() error {
	for len(w.cuts) > 0 {
		c := w.cuts[len(w.cuts)-1]
		if err := ip("-n", w.namespace(c[0]), "route", "del", "blackhole", w.subnet(c[1]+1)+"/32"); err != nil {
			return err
		}
		w.cuts = w.cuts[:len(w.cuts)-1]
	}
	return nil
}

// close takes away what was made.
func (w *network) close() {
	for len(w.made) > 0 {
		if err := ip(w.made[len(w.made)-1]...); err != nil {
			fmt.Fprintln(os.Stderr, "campaign:", err)
		}
		w.made = w.made[:len(w.made)-1]
	}
}

func all(commands ...[]string) error {
	for _, c := range commands {
		if err := ip(c...); err != nil {
			return err
		}
	}
	return nil
}

func ip(args ...string) error {
	if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("ip %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
