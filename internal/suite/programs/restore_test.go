//go:build integration

package programs

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/backup"
)

// A stallingWriter blocks its first write for longer than appRetention.
type stallingWriter struct{ archive bytes.Buffer }

const writerStalls = 4 * appRetention

func (w *stallingWriter) Write(p []byte) (int, error) {
	if w.archive.Len() == 0 {
		time.Sleep(writerStalls)
	}
	return w.archive.Write(p)
}

// backUpSlowly writes to a topic with a short retention and backs it up to a writer that
// stalls. The archive must have the records, and the probes must not notice.
func (o *outage) backUpSlowly(wg *sync.WaitGroup) {
	r := &round{outage: o, name: "slow-backup", before: o.look()}
	i := r.caller()
	p := uses(i, o.backupNeeds("orders", "samples")...)
	if skipped(r.name) || !p(r.before) {
		return
	}
	n := o.c.Node(i)
	wg.Go(func() {
		var values []string
		for _, tp := range o.partitionsOf("samples") {
			r.expect(p, 0, fmt.Sprintf("node %d writes %s", i, r.describe(tp)), func(ctx context.Context) error {
				value, err := o.app.produce(ctx, i, tp, plainValue)
				if err == nil {
					values = append(values, value)
				}
				return err
			})
		}
		var w *stallingWriter
		if !r.expect(p, writerStalls, fmt.Sprint("node ", i), func(ctx context.Context) error {
			w = &stallingWriter{}
			_, err := backup.Write(ctx, n, w, backup.Config{Topics: []string{"orders", "samples"}})
			return err
		}) {
			return
		}
		for _, v := range values {
			if !bytes.Contains(w.archive.Bytes(), []byte(v)) { // batches are not compressed
				o.fail(r.name, "the archive lacks %s", v)
			}
		}
	})
}

// restore takes a backup under load, restores it into a new cluster and resumes the
// application there. Nothing may be lost, and neither transactions nor finished work repeat.
func (o *outage) restore() {
	t, old := o.c.T, o.app
	o.must("the application is idle", func(ctx context.Context) error { return old.check(ctx, o.c.Node(0), old.acknowledged()) })
	o.c.Sleep(2 * time.Second) // for commits and acknowledgements
	finished := old.acknowledged()

	stopLoad := o.startLoad()
	o.c.Sleep(100*time.Millisecond + time.Duration(o.rng.Int64N(int64(200*time.Millisecond))))
	var archive bytes.Buffer
	acked, n := old.acknowledged(), o.c.Node(o.rng.IntN(o.c.Size()))
	topics := slices.DeleteFunc(slices.Sorted(maps.Keys(o.topics)), func(name string) bool { return name == retiredTopic || name == "pairs" })
	err := testcluster.Persist(progressWithin, func(ctx context.Context) error {
		archive.Reset()
		_, err := backup.Write(ctx, n, &archive, backup.Config{Topics: topics})
		return err
	})
	stopLoad()
	old.stop()
	require.NoError(t, err, "seed %d: the backup under load", o.seed)
	for i := range o.c.Size() {
		o.c.Kill(i)
	}

	o.note("the backup is restored")
	c := testcluster.New(testcluster.Options{Nodes: 1, Seed: o.seed, Config: o.configure, NoMetadataHashes: true})
	c.T = t
	c.StartAll()
	defer c.Kill(0)
	c.Sleep(2 * appRetention) // the archive is older than the retention
	n = c.Node(0)
	o.must("restore", func(ctx context.Context) error {
		_, err := backup.Restore(ctx, n, backup.RestoreConfig{Replicas: 1}, bytes.NewReader(archive.Bytes()))
		return err
	})
	c.Sleep(appRetention) // before the application starts
	o.must("install the application again", func(ctx context.Context) error { return install(ctx, n) })
	resumed := newApplication()
	defer resumed.stop()
	resumed.handled, resumed.values = old.handled, old.values
	resumed.release()
	resumed.start(0, n)
	o.must("nothing is lost by the restore", func(ctx context.Context) error { return resumed.check(ctx, n, acked) })
	for _, tp := range o.partitionsOf("purchases", "bookings", "tasks", "events") {
		o.must("write after the restore", func(ctx context.Context) error { _, err := resumed.produce(ctx, 0, tp, plainValue); return err })
	}
	o.must("the application goes on", func(ctx context.Context) error { return resumed.check(ctx, n, resumed.acknowledged()) })
	resumed.stop()
	for _, v := range slices.Concat(finished["events"], finished["tasks"], finished["purchases"]) {
		if resumed.attempts[v] > 0 {
			o.fail("restore", "%s was finished before the backup and is handled again", v)
		}
	}
}

// startLoad writes to the application's topics until stop is called. Half of the tasks
// fail once, so that the queue has unfinished ones.
func (o *outage) startLoad() (stop func()) {
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	repeat := func(f func(k int)) {
		wg.Go(func() {
			for k := 0; testcluster.SleepIn(ctx, time.Duration(10+k)*time.Millisecond); k++ {
				f(k)
			}
		})
	}
	for _, tp := range o.partitionsOf("purchases", "bookings", "tasks", "events")[:8] {
		i := o.rng.IntN(o.c.Size())
		repeat(func(k int) {
			kind := plainValue
			if tp.Topic == "tasks" && k%2 == 0 {
				kind = flakyValue
			}
			_, _ = o.app.produce(ctx, i, tp, kind)
		})
	}
	var t *stele.Transactor
	o.must("open a transactor", func(ctx context.Context) (err error) {
		t, err = o.c.Node(0).NewTransactor(ctx, stele.TransactorConfig{Name: ledgerName(0)})
		return err
	})
	repeat(func(int) { _ = o.app.schedule(ctx, o.c.Node(0), o.app.newValue(plainValue)) })
	repeat(func(k int) { _, _ = o.app.transfer(ctx, t, uint32(k%2)) })
	return func() {
		cancel()
		wg.Wait()
		_ = t.Close(ctx)
	}
}
