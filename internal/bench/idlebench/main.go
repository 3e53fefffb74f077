//go:build unix

// Idlebench measures what idle workers on clients cost, over real sockets with a secret.
//
//	go run ./internal/bench/idlebench -workers 1000
//	go run ./internal/bench/idlebench -workers 2000 -idle 0 -restart
//
// Three members run in a child process, and each worker has a client of its own in this one. Both processes need
// three file descriptors for each worker.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/freeport"
)

var (
	workers    = flag.Int("workers", 1000, "how many clients run a worker")
	partitions = flag.Int("partitions", 1, "of the queue's topic")
	idle       = flag.Duration("idle", time.Minute, "how long to measure CPU time; a minute includes one renewal of each poll")
	restart    = flag.Bool("restart", false, "kill the members, and measure how long the clients take to return")
	membersDir = flag.String("members", "", "run the members in this directory, at the addresses in the arguments")

	secret = []byte("a secret that only this benchmark uses")
)

// settleTime is how long a client takes to become quiet, with a margin.
const settleTime = 15 * time.Second

func main() {
	flag.Parse()
	run := measure
	if *membersDir != "" {
		run = serve
	}
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func measure(ctx context.Context) error {
	dir, err := os.MkdirTemp("", "idlebench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	addrs, err := freeport.Find(3)
	if err != nil {
		return err
	}

	m := &members{dir: dir, addrs: addrs}
	if err := m.start(); err != nil {
		return err
	}
	defer m.kill()

	started := make(chan time.Time, 1)
	clients, err := connect(ctx, addrs, started)
	if err != nil {
		return err
	}
	time.Sleep(settleTime)

	if *idle > 0 {
		theirs := m.ask("cpu")
		ours := cpuTime()
		time.Sleep(*idle)
		fmt.Printf("idle: the members take %.3f cores, and the clients %.3f\n",
			(m.ask("cpu")-theirs).Seconds()/idle.Seconds(), (cpuTime()-ours).Seconds()/idle.Seconds())
	}
	timeJobs(m, started)
	if !*restart {
		return m.err
	}

	m.kill()
	began := time.Now()
	if err := m.start(); err != nil {
		return err
	}
	for _, client := range clients {
		for !isBack(ctx, client) {
			time.Sleep(time.Second)
		}
	}
	fmt.Println("all clients are back after", time.Since(began).Round(time.Second))
	timeJobs(m, started)
	return m.err
}

// connect starts the workers, which send the time to started when they get a job.
func connect(ctx context.Context, addrs []string, started chan<- time.Time) ([]*stele.Node, error) {
	handle := func(context.Context, stele.QueueMessage) error {
		started <- time.Now()
		return nil
	}

	clients := make([]*stele.Node, *workers)
	var connecting errgroup.Group
	connecting.SetLimit(16)
	for i := range clients {
		connecting.Go(func() (err error) {
			clients[i], err = stele.Connect(ctx, stele.ClientConfig{Addrs: addrs, Secret: secret, Logger: zap.NewNop()})
			if err != nil {
				return err
			}

			q, err := clients[i].OpenQueue(ctx, "jobs", "work")
			if err == nil {
				go func() { log.Print("a worker has stopped: ", q.Run(ctx, handle)) }()
			}
			return err
		})
	}
	return clients, connecting.Wait()
}

// isBack reports whether a client is ready and a member answers it. Readiness alone may predate the restart.
func isBack(ctx context.Context, client *stele.Node) bool {
	if !client.Readiness().Ready() {
		return false
	}
	_, err := client.Offsets(ctx, "jobs")
	return err == nil
}

func timeJobs(m *members, started <-chan time.Time) {
	var took []time.Duration
	for range 21 {
		began := time.Now()
		if m.ask("job"); m.err != nil {
			return
		}
		took = append(took, (<-started).Sub(began).Round(100*time.Microsecond))
		time.Sleep(50 * time.Millisecond)
	}

	slices.Sort(took)
	fmt.Println("a job starts after", took[len(took)/2], "in the median, and after", slices.Max(took), "at most")
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
