//go:build integration

package longwork

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/topic/archive"
	"github.com/stelelog/stele/topic/backup"
)

var backups = []operation{
	{"backup", slowlyRead, backingUp},
	{"first point", slowlyRead, writingFirstPoint},
	{"base", slowlyRead, writingBase},
	{"restore", setup{length: time.Minute, partitions: 8, bytes: 64 << 10}, restoring},
}

// slowlyRead has more partitions than a backup copies at once, so that some topics wait for their turn.
var slowlyRead = setup{
	length:      time.Minute,
	partitions:  16,
	bytes:       128 << 10,
	tenantBytes: 64 << 10,
	holds:       true,
}

const (
	// A backup file reads one partition at a time, and the archive eight.
	fileReadRate    = 36 << 10
	archiveReadRate = 6 << 10

	restored = "restored"
)

var restoreOrders = backup.RestoreConfig{
	Topics:      []string{orders},
	Rename:      map[string]string{orders: restored},
	NoRetention: true,
}

func backingUp(c *cluster) work {
	before := c.ledger.sofar()
	c.slowReads(fileReadRate)

	var file bytes.Buffer
	return work{
		run: func(ctx context.Context) error {
			file.Reset()
			_, err := backup.Write(ctx, c.app, &file, backup.Config{})
			return err
		},
		check: func() {
			c.slowReads(0)
			must(backup.Restore(c.call(), c.app, restoreOrders, &file))(c)
			require.Zero(c.t, c.requireOrders(c.app, restored, before), "the backup has not held its records")
		},
	}
}

// startArchive makes all members archive to a store. They start together.
func (c *cluster) startArchive(store archive.Store) {
	c.onEachMember(func(member int) {
		archiver := must(archive.Start(c.call(), c.Node(member), store, archive.Config{Keep: time.Minute}))(c)
		c.t.Cleanup(archiver.Close)
	})
}

func writingFirstPoint(c *cluster) work {
	before := c.ledger.sofar()
	store := new(bucket.Memory)
	c.slowReads(archiveReadRate)
	c.startArchive(store)

	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool { return len(store.Keys("/points/")) > 0 })
		},
		check: func() { c.requireRestorable(store, before) },
	}
}

func writingBase(c *cluster) work {
	store := new(bucket.Memory)
	c.startArchive(store)
	require.NoError(c.t, archive.Sync(c.call(), c.Node(0)))

	// A base is due once the first point is older than Keep, and something has changed.
	time.Sleep(time.Minute)
	require.Empty(c.t, store.Keys("/bases/"))
	c.fill(orders, 0, 0)
	before := c.ledger.sofar()
	c.slowReads(archiveReadRate)

	return work{
		run: func(ctx context.Context) error {
			return c.until(ctx, func() bool { return len(store.Keys("/bases/")) > 0 })
		},
		check: func() { c.requireRestorable(store, before) },
	}
}

// requireRestorable checks the whole archive, and restores its latest point.
func (c *cluster) requireRestorable(store archive.Store, wanted ledger) {
	c.slowReads(0)
	point := must(archive.Find(c.call(), store, archive.Query{}))(c)
	require.Zero(c.t, point.Lost)

	_, _, err := archive.Verify(c.call(), store, point.History)
	require.NoError(c.t, err)

	must(archive.Restore(c.call(), c.app, store, point, restoreOrders))(c)
	c.requireOrders(c.app, restored, wanted)
}

func restoring(c *cluster) work {
	before := c.ledger.sofar()
	var file bytes.Buffer
	must(backup.Write(c.call(), c.app, &file, backup.Config{Topics: []string{orders}}))(c)

	return work{
		run: func(ctx context.Context) error {
			_, err := backup.Restore(ctx, c.app, restoreOrders, c.slowReader(bytes.NewReader(file.Bytes()), file.Len()))
			return err
		},
		check: func() { require.Zero(c.t, c.requireOrders(c.app, restored, before)) },
	}
}

// slowReader returns a reader that takes the length of the operation for a number of bytes.
func (c *cluster) slowReader(r io.Reader, bytes int) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		n, err := r.Read(p[:min(len(p), bytes/100)])
		if err := sleep(c.ctx, c.length*time.Duration(n)/time.Duration(bytes)); err != nil {
			return 0, err
		}
		return n, err
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
