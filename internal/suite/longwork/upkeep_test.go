//go:build integration

package longwork

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/kv"
)

var upkeep = []operation{
	{"compaction", setup{length: time.Minute}, compacting},
	{"verification", slowlyVerified, verifying},
	{"erasure", erased, erasing},
}

const prices = "prices"

func compacting(c *cluster) work {
	const keys = 20
	const readRate = 16 << 10
	c.create(prices, stele.TopicConfig{Compact: true})

	latest := map[string][]byte{}
	written := 0
	write := func(int) {
		key := fmt.Sprint("item-", written%keys)
		latest[key] = noise(recordBytes)
		must(c.producer.Produce(c.call(), prices, stele.Record{Key: []byte(key), Value: latest[key]}))(c)
		written++
	}

	// A pass reads the log twice.
	for range readRate * int(c.length.Seconds()) / 2 / recordBytes {
		write(0)
	}
	end := stele.Offset(written)
	c.slowReads(readRate)

	return work{
		run: func(ctx context.Context) error { return c.app.CompactTopic(ctx, prices) },
		check: func() {
			c.slowReads(0)

			old := 0
			found := map[string][]byte{}
			for _, r := range c.read(c.Node(c.Leader(prices, 0)), prices) {
				found[string(r.Key)] = r.Value
				if r.Offset < end {
					old++
				}
			}
			require.Equal(c.t, latest, found)
			require.LessOrEqual(c.t, old, keys, "superseded records remain")
		},
		write: write,
	}
}

// slowlyVerified is written faster than it is verified. A round begins a minute after each start, so it must be long.
var slowlyVerified = setup{
	length:     10 * time.Minute,
	partitions: 2,
	bytes:      1200 << 10,
	written:    4,
	configure: func(cfg *stele.Config) {
		if cfg.Name == nameOf(0) {
			cfg.VerifyInterval = time.Minute
		}
	},
}

// verifying corrupts a segment near the end of several logs of one member, and waits until it has repaired them.
func verifying(c *cluster) work {
	const quiet = "invoices"
	const quietPartitions = 8
	c.create(quiet, stele.TopicConfig{Partitions: quietPartitions})
	for partition := range uint32(quietPartitions) {
		c.fill(quiet, partition, 2*segmentBytes)
	}

	// The first rounds of the other members must be over, because their comparisons would find the corruption too.
	time.Sleep(90 * time.Second)

	const at = segmentBytes / 2
	d := c.disk(0)
	intact := map[string]byte{}
	for _, file := range lastSealed(slices.Concat(d.files(orders+"@"), d.files(quiet+"@"))) {
		intact[file] = must(d.byteAt(file, at))(c)
		require.NoError(c.t, d.fs.Flip(file, at, 0))
	}
	require.Len(c.t, intact, quietPartitions+int(c.partitions))
	d.readRate.Store(5 << 10)

	isCorrupt := func(file string) bool {
		now, err := c.disk(0).byteAt(file, at)
		return !errors.Is(err, fs.ErrNotExist) && (err != nil || now != intact[file]) // retention may have removed the file
	}

	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool { return !slices.ContainsFunc(slices.Collect(maps.Keys(intact)), isCorrupt) })
		},
		check: func() {
			c.slowReads(0)
			c.requireOrders(c.Node(0), orders, c.ledger)
			require.Len(c.t, c.read(c.Node(0), quiet), quietPartitions*2*segmentBytes/recordBytes)
		},
	}
}

// lastSealed returns the last segment but one of each log, from a sorted list of files.
func lastSealed(files []string) []string {
	logs := map[string][]string{}
	for _, file := range files {
		if strings.HasSuffix(file, ".seg") {
			logs[path.Dir(file)] = append(logs[path.Dir(file)], file)
		}
	}

	var sealed []string
	for _, segments := range logs {
		sealed = append(sealed, segments[len(segments)-2])
	}
	return sealed
}

// erased is not slowed down, because erasure works in steps of ten minutes.
var erased = setup{
	length:    20 * time.Minute,
	configure: func(cfg *stele.Config) { cfg.EraseWithin = time.Hour },
}

// erasing deletes a key of a store and of a compacted topic, and waits until no file has their value.
func erasing(c *cluster) work {
	secret := noise(32)
	kept := noise(32)
	store := must(kv.Open(c.call(), c.app, "keys", kv.Config{}))(c)
	c.create(prices, stele.TopicConfig{Compact: true})

	write := func(key string, value []byte) {
		must(store.Put(c.call(), key, value))(c)
		must(c.producer.Produce(c.call(), prices, stele.Record{Key: []byte(key), Value: value}))(c)
	}
	write("kept", kept)
	write("secret", secret)
	write("secret", noise(32))

	remains := func() bool {
		for member := range c.members {
			d := c.disk(member)
			for _, file := range d.files("") {
				if strings.Contains(file, "/reserve/") {
					continue // ballast
				}
				contents, err := d.read(file)
				if bytes.Contains(contents, secret) || errors.Is(err, simfs.ErrCrashed) {
					return true
				}
			}
		}
		return false
	}
	require.True(c.t, remains())

	return work{
		run: func(ctx context.Context) error { return c.until(ctx, func() bool { return !remains() }) },
		check: func() {
			require.Equal(c.t, kept, must(store.Get(c.call(), "kept"))(c).Value)
			require.Equal(c.t, kept, c.read(c.app, prices)[0].Value)
		},
		write: func(int) { write("busy", noise(32)) },
	}
}
