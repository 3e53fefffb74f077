// Sourcetree writes every file of a directory tree to a three-process cluster,
// kills and restarts one process midway, and checks that each node returns the
// files unchanged. It uses only the public API and default settings, so that it
// can be copied into another module.
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele"
)

const (
	topic      = "files"
	partitions = 6
)

var (
	src   = flag.String("src", "", "directory tree to write")
	dir   = flag.String("dir", "", "empty directory for the nodes' data")
	name  = flag.String("name", "a", "node to run; a starts the others")
	addrs = flag.String("addrs", "", "addresses of a, b and c; set by a")
)

func main() {
	flag.Parse()
	if err := run(); err != nil {
		log.Fatalf("node %s: %v", *name, err)
	}
}

func run() (err error) {
	if *src == "" || *dir == "" {
		return errors.New("-src and -dir are required")
	}

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()

	if *addrs == "" {
		if *addrs, err = freeAddrs(3); err != nil {
			return err
		}
	}
	cfg := stele.Config{Cluster: "sourcetree", Name: *name, Dir: filepath.Join(*dir, *name)}
	for i, addr := range strings.Split(*addrs, ",") {
		cfg.InitialMembers = append(cfg.InitialMembers, stele.Peer{Name: string(rune('a' + i)), Addr: addr})
	}

	node, err := stele.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer node.Abort()

	if *name == "a" {
		return drive(ctx, node)
	}

	// Answer each line with the topic's digest, until the parent exits.
	for {
		if _, err := fmt.Scanln(new(string)); err != nil {
			return nil
		}
		sum, err := readDigest(ctx, node)
		if err != nil {
			return err
		}
		fmt.Println(sum)
	}
}

// freeAddrs returns n loopback addresses. Their ports are below the ephemeral
// range, so no outgoing connection takes one while its node is down.
func freeAddrs(n int) (string, error) {
	var found []string
	for port := 17942; port < 19000; port++ {
		l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
		if err != nil {
			continue
		}
		l.Close()
		if found = append(found, l.Addr().String()); len(found) == n {
			return strings.Join(found, ","), nil
		}
	}
	return "", errors.New("no free ports")
}

// A child is a node in another process.
type child struct {
	name string
	cmd  *exec.Cmd
	in   io.Writer
	out  io.Reader
}

func (c *child) start() (err error) {
	c.cmd = exec.Command(os.Args[0], "-name", c.name, "-src", *src, "-dir", *dir, "-addrs", *addrs)
	c.cmd.Stderr = os.Stderr
	if c.in, err = c.cmd.StdinPipe(); err != nil {
		return err
	}
	if c.out, err = c.cmd.StdoutPipe(); err != nil {
		return err
	}
	return c.cmd.Start()
}

func (c *child) kill() {
	if c.cmd.Process != nil {
		_ = c.cmd.Process.Kill() // fails only if it has exited
		_ = c.cmd.Wait()         // reports the signal
	}
}

func drive(ctx context.Context, node *stele.Node) error {
	children := []*child{{name: "b"}, {name: "c"}}
	for _, c := range children {
		if err := c.start(); err != nil {
			return err
		}
		defer c.kill()
	}

	if err := node.WaitReady(ctx); err != nil {
		return err
	}
	if _, err := node.CreateTopic(ctx, topic, stele.TopicConfig{Partitions: partitions}); err != nil {
		return err
	}

	want, err := write(ctx, node, children[1])
	if err != nil {
		return err
	}

	got, err := readDigest(ctx, node)
	if err != nil {
		return err
	}
	sums := []string{got}
	for _, c := range children {
		fmt.Fprintln(c.in, "digest")
		if _, err := fmt.Fscanln(c.out, &got); err != nil {
			return fmt.Errorf("digest of %s: %w", c.name, err)
		}
		sums = append(sums, got)
	}

	if !slices.Equal(sums, []string{want, want, want}) {
		return fmt.Errorf("wrote %s, read %v", want, sums)
	}
	fmt.Println("all three nodes returned digest", want)
	return nil
}

// write produces one record per file and returns their digest. The victim is
// down during the middle third.
func write(ctx context.Context, node *stele.Node, victim *child) (string, error) {
	tree := os.DirFS(*src)
	var paths []string
	err := fs.WalkDir(tree, ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil {
		return "", err
	}
	if len(paths) < 3 {
		return "", fmt.Errorf("%s has fewer than three files", *src)
	}

	p, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return "", err
	}

	var d digest
	results := make(chan error, len(paths))
	size := 0
	for i, path := range paths {
		switch i {
		case len(paths) / 3:
			victim.kill()
		case 2 * len(paths) / 3:
			if err := errors.Join(p.Flush(ctx), victim.start()); err != nil {
				return "", err
			}
		}

		r := stele.Record{Key: []byte(path)}
		if r.Value, err = fs.ReadFile(tree, path); err != nil {
			return "", err
		}
		d.add(&r)
		size += len(r.Value)
		p.ProduceAsync(ctx, topic, r, func(_ stele.Position, err error) { results <- err })
	}

	for range paths {
		if err := <-results; err != nil {
			return "", err
		}
	}

	fmt.Printf("wrote %d files, %d MiB\n", len(paths), size>>20)
	return d.sum(), p.Close(ctx)
}

func readDigest(ctx context.Context, node *stele.Node) (string, error) {
	if err := node.WaitReady(ctx); err != nil {
		return "", err
	}

	var d digest
	for i := range uint32(partitions) {
		tp := stele.TopicPartition{Topic: topic, Partition: i}
		end, err := node.NewReader(ctx, tp, stele.FromEnd())
		if err != nil {
			return "", err
		}
		end.Close()

		r, err := node.NewReader(ctx, tp, stele.FromStart())
		if err != nil {
			return "", err
		}
		defer r.Close()

		for r.Offset() < end.Offset() {
			batch, err := r.Fetch(ctx, 1<<20)
			if err != nil {
				return "", err
			}
			for batch.Next() {
				d.add(batch.Record())
			}
			if err := batch.Err(); err != nil {
				return "", err
			}
		}
	}
	return d.sum(), nil
}

// A digest hashes a multiset of records.
type digest []string

func (d *digest) add(r *stele.Record) {
	*d = append(*d, fmt.Sprintf("%q %x", r.Key, sha256.Sum256(r.Value)))
}

func (d *digest) sum() string {
	slices.Sort(*d)
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(*d, "\n"))))
}
