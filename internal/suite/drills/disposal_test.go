package drills

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

var disposalDrills = []drill{{
	code: "stop_waiting", subject: stele.ProblemSubject{Node: "node-2"}, detail: "add a node",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 3, func(cfg *stele.Config) { cfg.Disposable = true })
		stopping := f.Node(2)
		stopped := make(chan error, 1)
		go func() { stopped <- stopping.WaitToStop(f.Ctx) }()
		return f.Node(0), func() {
			f.Add()
			require.NoError(t, <-stopped)
		}
	},
}, {
	code: "disposal_pending", subject: stele.ProblemSubject{Node: "node-0"}, detail: "version",
	cause: func(t *testing.T) (*stele.Node, func()) {
		version := uint64(since.Disposal - 1)
		c := startSimulated(t, 2, func(cfg *stele.Config) {
			cfg.Disposable = true
			if cfg.Name == "node-1" {
				cfg.MaxVersion = version
			}
		})
		return c.Node(0), func() {
			c.Close(1)
			version = 0
			c.Start(1)
		}
	},
}, {
	code: "zone_indispensable", detail: "zone a has 2 of the 4 votes", skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		zones := map[string]string{"node-0": "a", "node-1": "b", "node-2": "c", "node-3": "a", "node-4": "b"}
		f := feature.Start(t, 4, func(cfg *stele.Config) { cfg.Zone = zones[cfg.Name] })
		return f.Node(0), func() { f.Add() }
	},
}}
