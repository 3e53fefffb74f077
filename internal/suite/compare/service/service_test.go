//go:build integration

package service

import (
	"encoding/json"
	"flag"
	"maps"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

var (
	seed       = flag.Uint64("seed", 0, "the seed of the service")
	reportFile = flag.String("report", "", "the file that receives the figures, as JSON")
)

// The stages of a run that do not depend on its events.
const (
	warmUp   = 3 * time.Second
	calm     = 7 * time.Second  // the phases before and after the events
	recovery = 10 * time.Second // after the last event, all must be as before
	lateness = 4 * time.Second  // for the last calls and deliveries
	settling = 2 * time.Minute  // what has not ended by then, on instant disks and without load, is stuck
)

func TestService(t *testing.T) {
	if *reportFile == "" {
		t.Skip("run .ci/compare")
	}

	virtual.Test(t, func(t *testing.T) {
		c := start(t, draw(*seed))
		t.Log(c.scenario)

		stopLoad := c.offerLoad()
		c.measure(uncounted, func() { time.Sleep(warmUp) })
		c.measure(before, func() { time.Sleep(calm) })
		if len(c.events) > 0 {
			c.measure(during, func() {
				c.playEvents()
				time.Sleep(recovery)
			})
		}
		c.measure(after, func() { time.Sleep(calm) })

		stopLoad()
		time.Sleep(lateness)
		c.countDeadLetters()

		figures := c.ledger.figures(c.scenario)
		maps.Copy(figures, c.settle())

		report, err := json.Marshal(struct {
			Scenario  string
			Supported bool
			Figures   map[string]float64
		}{c.scenario.String(), c.isSupported(), figures})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(*reportFile, report, 0o600))
	})
}

// settle gives the service all the time that it needs, and returns the figures that do not depend on speed.
func (c *cluster) settle() map[string]float64 {
	for _, d := range c.disks {
		d.slow.Store(false)
	}
	deadline := time.Now().Add(settling)

	// Each feature must work again in each process. Its failed calls have ended, so only a new one can show that.
	for _, w := range c.workloads {
		for machine := 0; w.share > 0 && machine < len(c.machines); machine++ {
			c.running.Go(func() { c.insist(w, machine, deadline) })
		}
	}

	for {
		time.Sleep(time.Second)
		c.countDeadLetters()

		open := c.ledger.unsettled(c.scenario)
		if len(open) == 0 || time.Now().After(deadline) {
			return open
		}
	}
}

// insist records one request, which it repeats until it succeeds. It leaves the request unfinished otherwise.
func (c *cluster) insist(w workload, first int, deadline time.Time) {
	c.ledger.call(w.feature, func(id int) error {
		for time.Now().Before(deadline) {
			if c.balance(first, func(p *process) error { return p.handlers[w.feature](c.ctx, id) }) == nil {
				return nil
			}
			time.Sleep(time.Second / 2)
		}

		<-c.ctx.Done()
		return c.ctx.Err()
	})
}
