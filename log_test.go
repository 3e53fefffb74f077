package stele_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
)

// A defaultLog collects what slog.Default gets, at any level.
type defaultLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func captureDefaultLog(t *testing.T) *defaultLog {
	previous := slog.Default()
	output := log.Writer() // SetDefault redirects package log too
	flags := log.Flags()
	t.Cleanup(func() {
		slog.SetDefault(previous)
		log.SetOutput(output)
		log.SetFlags(flags)
	})

	l := new(defaultLog)
	slog.SetDefault(slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug})))
	return l
}

func (l *defaultLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *defaultLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// loseWork has a node drop a job, and recover from a panic.
func loseWork(t *testing.T, node *stele.Node) {
	requireOrderAt(t, node, 0)
	q, err := node.EnsureQueue(t.Context(), "orders", "billing", stele.QueueConfig{})
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_ = q.Run(ctx, func(_ context.Context, job stele.QueueMessage) error {
		if job.Attempt == 1 {
			panic("no such customer")
		}
		return queue.Permanent(errors.New("card declined"))
	})
}

func TestLostWorkIsLoggedByDefault(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		node := openOnDisk(t, stele.Config{Dir: "data", FS: simfs.New(1)})
		logged := captureDefaultLog(t) // a program may choose its logger late
		loseWork(t, node)

		require.Contains(t, logged.String(), "no such customer")
		require.Regexp(t, `level=WARN .*node=node-1 .*card declined`, logged.String())
		require.NotContains(t, logged.String(), "level=INFO")
	})
}

func TestAHandlerReplacesTheDefaultLog(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		logged := captureDefaultLog(t)
		loseWork(t, openOnDisk(t, stele.Config{Dir: "data", FS: simfs.New(1), LogHandler: slog.DiscardHandler}))
		require.Empty(t, logged.String())
	})
}

func TestAHealthySingleNodeLogsNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		logged := captureDefaultLog(t)
		cfg := stele.Config{Dir: "data", FS: simfs.New(1)}
		for run := range 20 {
			node := openOnDisk(t, cfg)
			requireOrderAt(t, node, stele.Offset(run))
			time.Sleep(time.Duration(run%4) * time.Second)
			require.NoError(t, node.Shutdown(t.Context()))
		}
		require.Empty(t, logged.String())
	})
}

func TestAHealthyClusterLogsNothing(t *testing.T) {
	for _, joins := range []bool{false, true} {
		t.Run(fmt.Sprint("joins=", joins), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) { runHealthyCluster(t, joins) })
		})
	}
}

// runHealthyCluster starts three nodes a few seconds apart, serves a client, restarts each node, stops all, and at last loses one.
func runHealthyCluster(t *testing.T, joins bool) {
	logged := captureDefaultLog(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	var network pipenet.Network
	addrs := []string{"a:1", "b:1", "c:1"}
	members := []stele.Peer{{Name: "node-1", Addr: addrs[0]}, {Name: "node-2", Addr: addrs[1]}, {Name: "node-3", Addr: addrs[2]}}
	disks := []*simfs.FS{simfs.New(1), simfs.New(2), simfs.New(3)}
	nodes := make([]*stele.Node, 3)

	open := func(i int) {
		cfg := stele.Config{Name: members[i].Name, Dir: "data", FS: disks[i], Listener: network.Listen(addrs[i]), Dialer: network.Dial}
		if joins {
			cfg.Join = addrs
		} else {
			cfg.InitialMembers = members
		}
		nodes[i] = openOnDisk(t, cfg)
	}

	if joins { // as in the README
		first := openOnDisk(t, stele.Config{Dir: "data", FS: disks[0]})
		require.NoError(t, first.WaitReady(ctx))
		require.NoError(t, first.Shutdown(ctx))
	}
	for i := range nodes {
		open(i)
		time.Sleep(3 * time.Second)
	}
	for _, node := range nodes {
		require.NoError(t, node.WaitInSync(ctx))
	}

	client, err := stele.Connect(ctx, stele.ClientConfig{Addrs: addrs, Dialer: network.Dial})
	require.NoError(t, err)
	defer client.Abort()
	requireOrderAt(t, client, 0)

	for i := range nodes {
		require.NoError(t, nodes[i].Shutdown(ctx))
		time.Sleep(3 * time.Second)
		requireOrderAt(t, client, stele.Offset(i+1))
		open(i)
		require.NoError(t, nodes[i].WaitInSync(ctx))
	}
	require.NoError(t, client.Close(ctx))

	var stopping sync.WaitGroup
	for _, node := range nodes {
		stopping.Go(func() { _ = node.Shutdown(ctx) })
	}
	stopping.Wait()
	require.Empty(t, logged.String())

	for i := range nodes {
		open(i)
	}
	require.NoError(t, nodes[0].WaitInSync(ctx))
	nodes[2].Abort()
	time.Sleep(15 * time.Second)
	require.Contains(t, logged.String(), "cannot reach peer", "a node that stays away is not healthy")
}
