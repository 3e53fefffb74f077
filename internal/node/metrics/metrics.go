// Package metrics exports a node's statistics to Prometheus. It keeps no state:
// each scrape takes one snapshot per [Table] and derives the table's metrics from it.
//
// To add metrics, declare a Table over the feature's statistics, list it in the
// root package's metrics.go and document it in docs/reference/metrics.md.
package metrics

import (
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
)

// A Table lists the metrics derived from a snapshot of type S.
type Table[S any] []Metric[S]

// A Metric is one metric family. Its name is exported with the prefix "stele_".
type Metric[S any] struct {
	name, help string
	labels     []string
	collect    func(S, *prometheus.Desc, chan<- prometheus.Metric)
}

// Emit reports one series. It takes a value for each of the metric's labels.
type Emit func(value float64, labels ...string)

type number interface {
	~int | ~int64 | ~uint32 | ~uint64 | ~float64
}

// Counter returns a counter without labels.
func Counter[S any, N number](name, help string, value func(S) N) Metric[S] {
	return CounterVec(name, help, func(s S, emit Emit) { emit(float64(value(s))) })
}

// Gauge returns a gauge without labels.
func Gauge[S any, N number](name, help string, value func(S) N) Metric[S] {
	return GaugeVec(name, help, func(s S, emit Emit) { emit(float64(value(s))) })
}

// Flag returns a gauge that is 1 or 0.
func Flag[S any](name, help string, value func(S) bool) Metric[S] {
	return Gauge(name, help, func(s S) int { return one(value(s)) })
}

func one(b bool) int {
	if b {
		return 1
	}
	return 0
}

// CounterVec returns a counter with labels.
func CounterVec[S any](name, help string, series func(S, Emit), labels ...string) Metric[S] {
	return Metric[S]{name, help, labels, collectAs(prometheus.CounterValue, series)}
}

// GaugeVec returns a gauge with labels.
func GaugeVec[S any](name, help string, series func(S, Emit), labels ...string) Metric[S] {
	return Metric[S]{name, help, labels, collectAs(prometheus.GaugeValue, series)}
}

func collectAs[S any](kind prometheus.ValueType, series func(S, Emit)) func(S, *prometheus.Desc, chan<- prometheus.Metric) {
	return func(s S, desc *prometheus.Desc, out chan<- prometheus.Metric) {
		series(s, func(v float64, labels ...string) { out <- prometheus.MustNewConstMetric(desc, kind, v, labels...) })
	}
}

// Only returns the metrics of t whose names start with one of the prefixes.
func (t Table[S]) Only(prefixes ...string) Table[S] {
	return slices.DeleteFunc(slices.Clone(t), func(m Metric[S]) bool {
		return !slices.ContainsFunc(prefixes, func(p string) bool { return strings.HasPrefix(m.name, p) })
	})
}

// A Source is a Table bound to the function that takes its snapshots.
type Source struct {
	descs   []*prometheus.Desc
	collect func(chan<- prometheus.Metric)
}

// From binds t to snapshot, which is called once per scrape, possibly concurrently.
// If it reports false, the scrape omits the table.
func (t Table[S]) From(snapshot func() (S, bool)) Source {
	descs := make([]*prometheus.Desc, len(t))
	for i, m := range t {
		descs[i] = prometheus.NewDesc("stele_"+m.name, m.help, m.labels, nil)
	}
	return Source{descs, func(out chan<- prometheus.Metric) {
		if s, ok := snapshot(); ok {
			for i, m := range t {
				m.collect(s, descs[i], out)
			}
		}
	}}
}

// Register registers all sources or none, with the labels cluster and node.
func Register(r prometheus.Registerer, cluster, node string, sources ...Source) (unregister func(), err error) {
	r = prometheus.WrapRegistererWith(prometheus.Labels{"cluster": cluster, "node": node}, r)
	c := &collector{sources}
	if err := r.Register(c); err != nil {
		return nil, fmt.Errorf("stele: register metrics: %w", err)
	}
	return func() { r.Unregister(c) }, nil
}

type collector struct{ sources []Source }

func (c *collector) Describe(out chan<- *prometheus.Desc) {
	for _, s := range c.sources {
		for _, d := range s.descs {
			out <- d
		}
	}
}

func (c *collector) Collect(out chan<- prometheus.Metric) {
	for _, s := range c.sources {
		s.collect(out)
	}
}
