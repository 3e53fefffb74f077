//go:build unix

package main

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
)

// members controls the child process, which answers each line of its input with its CPU time.
type members struct {
	dir   string
	addrs []string

	cmd *exec.Cmd
	in  io.Writer
	out io.Reader
	err error // the first failure of ask
}

// start returns once the members are in sync.
func (m *members) start() (err error) {
	m.cmd = exec.Command(os.Args[0], append([]string{"-members", m.dir, "-partitions", fmt.Sprint(*partitions)}, m.addrs...)...)
	m.cmd.Stderr = os.Stderr
	if m.in, err = m.cmd.StdinPipe(); err != nil {
		return err
	}
	if m.out, err = m.cmd.StdoutPipe(); err != nil {
		return err
	}
	if err := m.cmd.Start(); err != nil {
		return err
	}

	m.ask("cpu")
	return m.err
}

func (m *members) kill() {
	if m.cmd.Process != nil {
		_ = m.cmd.Process.Kill() // it fails only if the process is gone
		_ = m.cmd.Wait()         // it reports the kill
	}
}

// ask sends "cpu", or "job" to have a job produced first.
func (m *members) ask(what string) (cpu time.Duration) {
	_, sendErr := fmt.Fprintln(m.in, what)
	_, readErr := fmt.Fscanln(m.out, &cpu)
	m.err = cmp.Or(m.err, sendErr, readErr)
	return cpu
}

// serve is the child process. It ends with its input.
func serve(ctx context.Context) error {
	var peers []stele.Peer
	for i, addr := range flag.Args() {
		peers = append(peers, stele.Peer{Name: fmt.Sprint("node-", i+1), Addr: addr})
	}

	var nodes []*stele.Node
	for _, p := range peers {
		dir := filepath.Join(*membersDir, p.Name)
		node, err := stele.Open(ctx, stele.Config{Name: p.Name, Dir: dir, InitialMembers: peers, Secret: secret, Logger: zap.NewNop()})
		if err != nil {
			return err
		}
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		if err := node.WaitInSync(ctx); err != nil {
			return err
		}
	}

	if _, err := nodes[0].EnsureTopic(ctx, "jobs", stele.TopicConfig{Partitions: uint32(*partitions)}); err != nil {
		return err
	}
	if _, err := nodes[0].EnsureQueue(ctx, "jobs", "work", stele.QueueConfig{}); err != nil {
		return err
	}
	producer, err := nodes[0].NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}

	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		if in.Text() == "job" {
			if _, err := producer.Produce(ctx, "jobs", stele.Record{Value: []byte("job")}); err != nil {
				return err
			}
		}
		fmt.Println(int64(cpuTime()))
	}
	return nil
}
