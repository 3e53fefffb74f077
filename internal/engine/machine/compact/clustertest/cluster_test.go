//go:build integration

package clustertest

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic"
)

var tp = stele.TopicPartition{Topic: "t"}

// A fixture is a cluster with one partition, and the records acknowledged in it.
type fixture struct {
	*testcluster.Cluster
	ctx     context.Context
	rand    *rand.Rand
	written []topic.ReadRecord
}

func run(t *testing.T, opts testcluster.Options, cfg stele.TopicConfig, test func(*testing.T, *fixture)) {
	change := opts.Config
	opts.Config = func(c *stele.Config) {
		c.JournalBytes, c.SegmentBytes, c.NoRebalance, c.VerifyInterval = 1<<20, 256<<10, true, time.Minute
		if change != nil {
			change(c)
		}
	}
	testcluster.Run(t, opts, func(c *testcluster.Cluster) {
		c.StartAll()
		ctx, cancel := context.WithTimeout(c.T.Context(), 8*time.Minute)
		defer cancel()
		_, err := c.Node(0).CreateTopic(ctx, tp.Topic, cfg)
		require.NoError(c.T, err)
		test(c.T, &fixture{Cluster: c, ctx: ctx, rand: rand.New(rand.NewPCG(opts.Seed, 0))})
	})
}

func (f *fixture) producer(node int, cfg stele.ProducerConfig) *stele.Producer {
	p, err := f.Node(node).NewProducer(cfg)
	require.NoError(f.T, err)
	return p
}

// parse turns "a=1 b" into a record for a and a tombstone for b.
func parse(text string) (records []stele.Record) {
	for _, word := range strings.Fields(text) {
		key, value, ok := strings.Cut(word, "=")
		r := stele.Record{Key: []byte(key), Timestamp: time.UnixMilli(1)}
		if ok {
			r.Value = []byte(value)
		}
		records = append(records, r)
	}
	return records
}

// random returns n records of up to 8 KiB over 200 keys.
func (f *fixture) random(n int) []stele.Record {
	records := make([]stele.Record, n)
	for i := range records {
		r := stele.Record{Key: fmt.Append(nil, f.rand.IntN(200)), Timestamp: time.UnixMilli(f.rand.Int64N(1e12))}
		if f.rand.IntN(8) > 0 {
			r.Value = make([]byte, f.rand.IntN(8<<10))
			r.Headers = []stele.Header{{Key: "id", Value: fmt.Append(nil, f.rand.Int())}}
		}
		records[i] = r
	}
	return records
}

func (f *fixture) write(p *stele.Producer, records []stele.Record) {
	f.T.Helper()
	at, err := p.Produce(f.ctx, tp.Topic, records...)
	require.NoError(f.T, err)
	for i, r := range records {
		require.EqualValues(f.T, len(f.written), at[i].Offset)
		f.written = append(f.written, topic.ReadRecord{Record: r, Offset: at[i].Offset})
	}
}

func (f *fixture) compact(node int) {
	f.T.Helper()
	require.NoError(f.T, f.Node(node).CompactTopic(f.ctx, tp.Topic))
}

func (f *fixture) reader(node int, start stele.Start) *stele.Reader {
	f.T.Helper()
	r, err := f.Node(node).NewReader(f.ctx, tp, start)
	require.NoError(f.T, err)
	return r
}

// offsets reads to the end, and checks that each record is as it was written.
func (f *fixture) offsets(records iter.Seq2[topic.ReadRecord, error]) (offsets []int) {
	f.T.Helper()
	for r, err := range records {
		require.NoError(f.T, err)
		require.Equal(f.T, f.written[r.Offset], r)
		offsets = append(offsets, int(r.Offset))
		if int(r.Offset) == len(f.written)-1 {
			break
		}
	}
	return offsets
}

func (f *fixture) read(node int, start stele.Start) []int {
	f.T.Helper()
	return f.offsets(f.reader(node, start).Records(f.ctx))
}

// latest returns the offset of each key's last record, in order.
func (f *fixture) latest() (offsets []int) {
	seen := map[string]bool{}
	for i, r := range slices.Backward(f.written) {
		if !seen[string(r.Key)] {
			seen[string(r.Key)], offsets = true, append(offsets, i)
		}
	}
	slices.Reverse(offsets)
	return offsets
}

func (f *fixture) status(node int) (s topic.PartitionStatus) {
	if n := f.Node(node); n != nil {
		if all := n.Status().Partitions; len(all) > 0 {
			s = all[0]
		}
	}
	return s
}

func (f *fixture) leader() (node int) {
	f.Eventually(func() bool {
		node = (node + 1) % f.Size()
		return f.status(node).Role.IsLeader()
	}, "a leader")
	return node
}

// files returns the paths below dir that have a suffix, sorted.
func (f *fixture) files(node int, dir, suffix string) (paths []string) {
	names, _ := f.Member(node).FS.List(dir) // none if dir is a file
	slices.Sort(names)
	for _, name := range names {
		if strings.HasSuffix(name, suffix) {
			paths = append(paths, path.Join(dir, name))
		} else {
			paths = append(paths, f.files(node, path.Join(dir, name), suffix)...)
		}
	}
	return paths
}
