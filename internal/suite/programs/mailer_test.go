//go:build integration

package programs

import (
	"context"
	"flag"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/mailer"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

var mailerFlaw mailer.Flaw

func init() {
	flag.Var(&mailerFlaw, "mailer.flaw", "a setting whose absence the workload mailer must find, such as order or rate")
}

// mailerWorkload runs a queue with tenants, priorities, order and limits. See package mailer.
type mailerWorkload struct {
	*trial
	cfg      mailer.Config
	history  mailer.History
	prepared time.Time
}

func newMailerWorkload(r *trial) workload {
	// With the default, the leases of Run are shorter than those of Receive.
	visibility := time.Duration(r.p.seed%2) * 3 * time.Second
	return &mailerWorkload{trial: r, cfg: mailer.Config{Speed: 1, Visibility: visibility, Flaw: mailerFlaw}}
}

func (w *mailerWorkload) topics() []workloadTopic {
	return []workloadTopic{{mailer.Jobs, mailer.JobsConfig}, {name: mailer.Letters}}
}

func (w *mailerWorkload) prepare(ctx context.Context, n *stele.Node) error {
	m, err := mailer.Open(ctx, n, w.cfg, w.history.Record)
	if err != nil {
		return err
	}

	w.prepared = time.Now()
	return m.Close(ctx)
}

// use opens a mailer on n, which is the client's member or ends with it, and calls f unless the client ends first.
func (w *mailerWorkload) use(c *client, n *stele.Node, f func(*mailer.Mailer)) {
	record := func(e mailer.Event) {
		if e.Kind.IsIntent() || c.effectOf(nil) == happened {
			w.history.Record(e)
		}
		if e.Kind == mailer.Acking {
			w.completed.Add(1)
		}
	}

	var m *mailer.Mailer
	if c.catchUp() && c.open(func(ctx context.Context) (err error) {
		m, err = mailer.Open(ctx, n, w.cfg, record)
		return err
	}) {
		f(m)
		_ = m.Close(c.ctx) // the outcome of its records is unknown already
	}
}

func (w *mailerWorkload) write(c *client) {
	w.use(c, c.node, func(m *mailer.Mailer) {
		for c.think(3 * writeEvery) {
			_ = c.call(drawFrom(c.rng, m.Send, m.Send, m.Send, m.Operate))
		}
	})
}

// consume works on the member or, one time in three, on a client without a disk that crashes with it.
func (w *mailerWorkload) consume(c *client) {
	var workers sync.WaitGroup
	defer workers.Wait()

	n := c.node
	if c.rng.IntN(3) == 0 {
		cfg := stele.ClientConfig{Cluster: "test", Addrs: []string{c.node.Status().Addr}}
		if !c.open(func(ctx context.Context) (err error) {
			cfg.Transport = c.p.c.Net.Transport(c.unique() + ":0")
			n, err = stele.Connect(ctx, cfg)
			return err
		}) {
			return
		}
		defer n.Abort()
	}

	w.use(c, n, func(m *mailer.Mailer) {
		for range 2 {
			workers.Go(func() {
				for c.alive() {
					if c.vet(m.Work(c.ctx)) != nil {
						testcluster.SleepIn(c.ctx, time.Second)
					}
				}
			})
		}
		for c.sleep(2 * time.Second) {
		}
	})
}

func (w *mailerWorkload) check(ctx context.Context, n *stele.Node) error {
	m, err := mailer.Open(ctx, n, w.cfg, w.history.Record)
	if err != nil {
		return err
	}
	defer m.Close(ctx)

	books, err := m.Read(ctx)
	if err != nil {
		return err
	}

	// The queue is idle, so a second look must not get the chance to hide a violation.
	report := mailer.Audit(w.cfg, w.history.Events(), books)
	require.NoError(w.p.c.T, report.Err(), "seed %d", w.p.seed)
	w.p.c.T.Logf("mailer: %v", report)
	return nil
}

func (w *mailerWorkload) preparedAt() time.Time { return w.prepared }

// checkRestored finishes the jobs in a restored cluster, and audits both lives of the queue as one.
func (w *mailerWorkload) checkRestored(ctx context.Context, n *stele.Node, complete time.Time) error {
	history := w.history.Until(complete)
	m, err := mailer.Open(ctx, n, w.cfg, history.Record)
	if err != nil {
		return err
	}

	var workers sync.WaitGroup
	defer workers.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	for range 2 {
		workers.Go(func() {
			for m.Work(ctx) == nil { // if it fails, the queue stays busy
			}
		})
	}

	books, err := m.Read(ctx)
	for err != nil && testcluster.SleepIn(ctx, 2*time.Second) {
		books, err = m.Read(ctx)
	}
	if err != nil {
		return err
	}

	report := mailer.Audit(w.cfg, history.Events(), books)
	w.p.c.T.Logf("mailer, restored: %v", report)
	return report.Err()
}
