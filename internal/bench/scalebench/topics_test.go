//go:build integration && unix

package scalebench

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

var (
	topicCallers    = flag.Int("callers", 1, "how many goroutines create and delete topics in BenchmarkTopics")
	quarantineGrace = flag.Duration("grace", 0, "the QuarantineGrace in BenchmarkTopics")
	profileDir      = flag.String("profiles", "", "a directory for a CPU profile of each step of BenchmarkTopics")
)

// BenchmarkTopics takes one node through the life of many topics of one partition. It reports the cost
// for each topic, which should not depend on their number:
//
//	create-µs    CPU of EnsureTopic
//	KiB          live heap and stacks
//	goroutines
//	start-µs     CPU of a restart, until every partition has a leader
//	ensure-µs    CPU of EnsureTopic for a topic that exists
//	write-µs     CPU of its first record
//	delete-µs    CPU of DeleteTopic, until the files are gone
func BenchmarkTopics(b *testing.B) {
	for _, topics := range []int{500, 1000, 3000, 10_000} {
		b.Run(fmt.Sprint(topics), func(b *testing.B) {
			for b.Loop() {
				measureTopics(b, topics)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func measureTopics(b *testing.B, topics int) {
	ctx := b.Context()
	cfg := stele.Config{Dir: b.TempDir(), QuarantineGrace: *quarantineGrace}

	var node *stele.Node
	open := func() {
		var err error
		node, err = stele.Open(ctx, cfg)
		require.NoError(b, err)
		require.NoError(b, node.WaitInSync(ctx))
	}
	ensure := func() {
		parallel(b, topics, *topicCallers, func(i int) error {
			_, err := node.EnsureTopic(ctx, fmt.Sprint("t", i), stele.TopicConfig{Partitions: 1})
			return err
		})
	}

	open()
	defer func() { node.Abort() }()
	empty := liveBytes()
	goroutines := runtime.NumGoroutine()
	perTopic(b, "create", topics, ensure)
	report(b, (liveBytes()-empty)/1024/float64(topics), "KiB")
	report(b, float64(runtime.NumGoroutine()-goroutines)/float64(topics), "goroutines")

	require.NoError(b, node.Close(ctx))
	perTopic(b, "start", topics, open)
	perTopic(b, "ensure", topics, ensure)

	perTopic(b, "write", topics, func() {
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(b, err)
		parallel(b, topics, *topicCallers, func(i int) error {
			_, err := producer.Produce(ctx, fmt.Sprint("t", i), stele.Record{Value: []byte("x")})
			return err
		})
	})

	perTopic(b, "delete", topics, func() {
		parallel(b, topics, *topicCallers, func(i int) error { return node.DeleteTopic(ctx, fmt.Sprint("t", i)) })
		for !isEmpty(b, filepath.Join(cfg.Dir, "topics")) || !isEmpty(b, filepath.Join(cfg.Dir, "quarantine")) {
			time.Sleep(50 * time.Millisecond)
		}
	})
}

// perTopic reports the CPU time of f for each topic.
func perTopic(b *testing.B, step string, topics int, f func()) {
	if *profileDir != "" {
		file, err := os.Create(filepath.Join(*profileDir, fmt.Sprint(step, topics)))
		require.NoError(b, err)
		defer file.Close()
		require.NoError(b, pprof.StartCPUProfile(file))
		defer pprof.StopCPUProfile()
	}

	before := cpuSeconds(b)
	f()
	report(b, 1e6*(cpuSeconds(b)-before)/float64(topics), step+"-µs")
}

// isEmpty reports whether a directory is missing, or has only the entries of system topics.
func isEmpty(b *testing.B, path string) bool {
	dir, err := os.Open(path)
	if os.IsNotExist(err) {
		return true
	}
	require.NoError(b, err)
	defer dir.Close()

	names, _ := dir.Readdirnames(16)
	for _, name := range names {
		if name[0] != '+' {
			return false
		}
	}
	return true
}
