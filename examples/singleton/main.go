// Singleton runs a job on one node at a time. The part to copy is job.go.
//
// It runs three nodes, and crashes the one that has the job. Another takes over with a higher
// token, and a late write with the old token is refused.
//
//	go run ./examples/singleton
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/lease"
)

func main() {
	if err := run(); err != nil {
		log.Fatal(err)
	}
}

// A write is a step of the job that the database has accepted.
type write struct {
	node  int
	token lease.Token
}

func run() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "stele-singleton-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	configs, err := configure(dir)
	if err != nil {
		return err
	}
	nodes := make([]*stele.Node, 3)
	for i := range nodes {
		if nodes[i], err = stele.Open(ctx, configs[i]); err != nil {
			return err
		}
		defer nodes[i].Close(ctx)
	}

	var db Database
	var jobs sync.WaitGroup
	writes := make(chan write)
	running, stop := context.WithCancelCause(ctx)
	defer jobs.Wait()
	defer stop(nil) // releases the lease before the nodes close
	for i, node := range nodes {
		jobs.Go(func() {
			err := runSingleton(running, node, func(token lease.Token) error {
				if err := db.Write(token); err != nil {
					return err
				}
				select {
				case writes <- write{i, token}:
				case <-running.Done():
				}
				return nil
			})
			if !errors.Is(err, stele.ErrClosed) {
				stop(err)
			}
		})
	}

	var first write
	for {
		select {
		case <-running.Done():
			return context.Cause(running)
		case w := <-writes:
			if first.token == 0 {
				first = w
				fmt.Printf("%s runs the job with token %d; crashing it\n", configs[w.node].Name, w.token)
				nodes[w.node].Abort()
			} else if w.node != first.node {
				fmt.Printf("%s runs the job with token %d\n", configs[w.node].Name, w.token)
				if err := db.Write(first.token); !errors.Is(err, errFenced) {
					return errors.New("the database accepted the old token")
				}
				fmt.Println("ok: a late write with the old token is refused")
				return nil
			}
		}
	}
}

// configure returns the configurations of three nodes on loopback ports.
func configure(dir string) ([]stele.Config, error) {
	configs, peers := make([]stele.Config, 3), make([]stele.Peer, 3)
	for i := range configs {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		name := fmt.Sprint("node-", i+1)
		peers[i] = stele.Peer{Name: name, Addr: listener.Addr().String()}
		configs[i] = stele.Config{
			Cluster: "singleton", Name: name, Dir: filepath.Join(dir, name), InitialMembers: peers, Listener: listener,
			JournalBytes: 4 << 20, DiskReserve: 4 << 20, // small files for a short run
		}
	}
	return configs, nil
}
