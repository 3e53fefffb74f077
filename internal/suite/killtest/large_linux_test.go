//go:build integration

package killtest

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net/rpc"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

var (
	largeMiB  = flag.Int("large.mib", 0, "MiB of records on each node of TestLargeData; 0 skips it")
	largeKeys = flag.Int("large.keys", 1_000_000, "keys in the store of TestLargeData")
)

// largePatience bounds a step whose time grows with the data.
const largePatience = 30 * time.Minute

// Every node is killed, and later loses its disk, under load. So all that is read at the end has been copied.
func TestLargeData(t *testing.T) {
	if *largeMiB <= 0 {
		t.Skip("needs -large.mib")
	}
	c := &largeCluster{cluster: newCluster(t), bytes: int64(*largeMiB) << 20}
	c.acked.Versions = make([]int, max(*largeKeys/blockKeys, 1))
	c.open(0, 1, 2)
	c.step("filled", 0, c.fill)

	for i := range c.nodes {
		c.stepUnderLoad("restarted", i, func() {
			c.kill(i)
			c.open(i)
		})
	}
	for i := range c.nodes {
		c.stepUnderLoad("replaced", i, func() {
			c.kill(i)
			require.NoError(t, os.RemoveAll(filepath.Join(c.dir, c.peers[i].Name)))
			c.open(i)
			if i == 0 {
				c.awaitFor(largePatience, "the copy is under way", func() bool { return c.recovery(i).Copied > c.bytes*2/5 })
				c.kill(i)
				c.open(i)
			}
		})
	}
	c.stepUnderLoad("restarted with all others", 0, func() {
		c.kill(0, 1, 2)
		c.open(0, 1, 2)
	})

	for i := range c.nodes {
		c.step("verified", i, func() { require.NoError(t, c.nodes[i].Call("LargeNode.Verify", c.acked, nil)) })
	}
	log, err := os.ReadFile(c.logPath(0))
	require.NoError(t, err)
	require.True(t, strings.Contains(string(log), "resuming log copy"), "the interrupted copy began again")
}

type largeCluster struct {
	*cluster
	bytes   int64 // of the records before the faults
	acked   Acknowledged
	clients [3]atomic.Pointer[rpc.Client] // of the last process that has opened each node
}

func (c *largeCluster) open(nodes ...int) {
	copyRate := min(c.bytes/8, 64<<20) // so that a small copy can be interrupted too
	c.launch(nodes, func(p *process) *rpc.Call { return p.Go("LargeNode.Open", copyRate, nil, nil) })
	for _, i := range nodes {
		c.clients[i].Store(c.nodes[i].Client)
	}
}

func (c *largeCluster) recovery(i int) (r Recovery) {
	require.NoError(c.t, c.finish(c.nodes[i].Go("LargeNode.Recovery", true, &r, nil)))
	return r
}

// step calls f, waits until all nodes have recovered, and logs what that took on one.
func (c *largeCluster) step(what string, node int, f func()) {
	began := time.Now()
	f()
	for i := range c.nodes {
		c.awaitFor(largePatience, fmt.Sprint("node ", i, " has recovered"), func() bool { return c.recovery(i).Complete })
	}
	c.t.Logf("node %d %s in %.0f s; MiB: %d copied since its start, %d of records, %d in the store's topic, %d in its database",
		node, what, time.Since(began).Seconds(), c.recovery(node).Copied>>20,
		c.size(node, "topics/"+largeTopic)>>20, c.size(node, "topics/_stele.kv.")>>20, c.size(node, "state/")>>20)
}

// stepUnderLoad is like step, while records are appended and keys are read and overwritten.
func (c *largeCluster) stepUnderLoad(what string, node int, f func()) {
	ctx, stop := context.WithCancel(c.t.Context())
	defer stop()

	var load errgroup.Group
	for _, write := range []func() error{
		func() error { return c.append(rand.N(largePartitions), 8) },
		func() error { return c.put(rand.N(len(c.acked.Versions))) },
	} {
		load.Go(func() (err error) {
			for ; err == nil && ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
				err = write()
			}
			return err
		})
	}

	c.step(what, node, f)
	stop()
	require.NoError(c.t, load.Wait())
}

func (c *largeCluster) fill() {
	var writers errgroup.Group
	for p := range largePartitions {
		writers.Go(func() (err error) {
			for err == nil && int64(c.acked.Ends[p])*recordBytes < c.bytes/largePartitions {
				err = c.append(p, 64)
			}
			for block := p; err == nil && block < len(c.acked.Versions); block += largePartitions {
				err = c.put(block)
			}
			return err
		})
	}
	require.NoError(c.t, writers.Wait())
}

func (c *largeCluster) append(partition, records int) error {
	from := c.acked.Ends[partition]
	c.acked.Ends[partition] += records
	return c.write("Append", Records{partition, from, from + records})
}

func (c *largeCluster) put(block int) error {
	c.acked.Versions[block]++
	return c.write("Put", Block{block, c.acked.Versions[block]})
}

// write repeats a call on random nodes until one acknowledges it.
func (c *largeCluster) write(method string, argument any) error {
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		err := c.clients[rand.N(len(c.clients))].Load().Call("LargeNode."+method, argument, nil)
		if err == nil || time.Since(began) > patience {
			return err
		}
	}
}

// size returns the bytes of a node's files whose paths have a prefix.
func (c *largeCluster) size(node int, prefix string) (bytes int64) {
	dir := os.DirFS(filepath.Join(c.dir, c.peers[node].Name))
	_ = fs.WalkDir(dir, ".", func(path string, _ fs.DirEntry, _ error) error { // files vanish meanwhile
		if info, err := fs.Stat(dir, path); err == nil && strings.HasPrefix(path, prefix) {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}
