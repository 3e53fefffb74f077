package metrics

import "github.com/stelelog/stele/internal/feature/fanout"

// Fanout covers the attachments of the parent partitions that a node leads.
var Fanout = Table[fanout.Stats]{
	Gauge("fanout_lag", "Records waiting for child topics in partitions led by the node, including delayed ones.",
		func(s fanout.Stats) uint64 { return s.Lag }),
	Counter("fanout_copied_total", "Records copied to child topics.", func(s fanout.Stats) uint64 { return s.Copied }),
	Counter("fanout_lost_total", "Records removed from a parent topic before they were copied.",
		func(s fanout.Stats) uint64 { return s.Lost }),
}
