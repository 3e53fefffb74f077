//go:build integration

package service

import (
	"encoding/json"
	"flag"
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

		report, err := json.Marshal(struct {
			Scenario string
			Figures  map[string]float64
		}{c.scenario.String(), c.ledger.figures(c.scenario)})
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(*reportFile, report, 0o600))
	})
}
