package metrics

import "github.com/stelelog/stele/internal/health/status"

type mirrors = map[status.MirrorKey]status.Mirror

// Mirrors covers the mirrors that run on the node, by the name and the topic of their source.
var Mirrors = Table[mirrors]{
	GaugeVec("mirror_lag_records", "Records that a mirror has yet to copy. It is absent until the mirror has reached the other cluster.",
		func(all mirrors, emit Emit) {
			for k, m := range all {
				if m.LagKnown {
					emit(float64(m.Lag), k.Source, k.Topic)
				}
			}
		}, "source", "topic"),
	CounterVec("mirror_lost_records_total", "Records that a mirror's source removed before they were copied.",
		func(all mirrors, emit Emit) {
			for k, m := range all {
				emit(float64(m.Lost), k.Source, k.Topic)
			}
		}, "source", "topic"),
}
