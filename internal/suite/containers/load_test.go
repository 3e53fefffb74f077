//go:build integration && linux

package containers

import (
	"crypto/rand"
	"flag"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var loadFor = flag.Duration("load", 5*time.Minute, "how long to saturate the containers")

// cgroup returns the first of the files that a node's cgroup has. Versions 1 and 2 name them differently.
func (p *project) cgroup(node, v1, v2 string) string {
	return p.exec(node, "sh", "-c", "cd /sys/fs/cgroup; cat "+v1+" 2>/dev/null || cat "+v2)
}

// counter returns a value from lines of names and values.
func counter(t *testing.T, text, name string) int {
	_, rest, found := strings.Cut("\n"+text, "\n"+name)
	require.True(t, found, "%s is not in %s", name, text)
	n, err := strconv.Atoi(strings.Fields(rest)[0])
	require.NoError(t, err)
	return n
}

// Not parallel, because the containers reach their CPU limits only if two cores are otherwise idle.
func TestSaturatedContainersAreNotKilled(t *testing.T) {
	p := newProject(t)

	// With a higher limit, fast cores serve this load without reaching it.
	p.set("cpus: 0.3")
	p.set("memswap_limit: 512m") // no swap
	l := p.start()

	_, err := p.call("a", "POST", "/topics/bulk", `{"partitions": 6, "keep_bytes": 67108864}`)
	require.NoError(t, err)
	var batch strings.Builder
	for batch.Len() < 256<<10 {
		batch.WriteString(rand.Text() + rand.Text() + rand.Text() + rand.Text() + "\n")
	}

	// Each caller sends its next request as soon as it has a response.
	var orders, batches, sent atomic.Int64
	order := func(node string) {
		body := fmt.Sprintf(`{"ID": "%d", "Item": %q}`, sent.Add(1), strings.Repeat("tea ", 250))
		if _, err := p.send("POST", p.address(node, 8081)+"/orders", body); err == nil {
			orders.Add(1)
		}
	}
	produce := func(node string) {
		if result, _ := p.call(node, "POST", "/topics/bulk/records", batch.String()); strings.HasPrefix(result, "ok ") {
			batches.Add(1)
		}
	}

	// A node that gets too little CPU time can lose its leaderships.
	l.during(t, "saturation", failoverPause, founders, func() {
		var callers sync.WaitGroup
		end := time.Now().Add(*loadFor)
		repeat := func(count int, call func(string), node string) {
			for range count {
				callers.Go(func() {
					for time.Now().Before(end) {
						call(node)
					}
				})
			}
		}

		for _, node := range founders {
			repeat(48, order, node)
			repeat(8, produce, node)
		}
		callers.Wait()
	})
	t.Logf("%d of %d orders and %d MiB of batches were acknowledged", orders.Load(), sent.Load(), batches.Load()/4)
	assert.Positive(t, orders.Load())
	assert.Positive(t, batches.Load())

	for _, node := range founders {
		assert.Equal(t, "true false 0", p.inspect(node, "{{.State.Running}} {{.State.OOMKilled}} {{.RestartCount}}"), node)
		assert.Equal(t, fmt.Sprint(512<<20), p.cgroup(node, "memory/memory.limit_in_bytes", "memory.max"))

		cpu := p.cgroup(node, "cpu/cpu.stat", "cpu.stat")
		throttled := 100 * counter(t, cpu, "nr_throttled") / counter(t, cpu, "nr_periods")
		peak := counter(t, p.exec(node, "cat", "/proc/1/status"), "VmHWM:") >> 10
		t.Logf("%s: at most %d MiB resident, and at its CPU limit in %d%% of the periods", node, peak, throttled)
		assert.Greater(t, throttled, 25, "the load did not saturate %s", node)
	}

	// No order is placed here, because it would wait behind the backlog of the example's consumer.
	p.waitHealthy(founders...)
	l.verify(t, founders...)
}
