//go:build integration

package clienttest

import (
	"context"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/statuspage"
	"github.com/stelelog/stele/topic/topictest"
)

// metric returns the sum of a metric's series, or -1 if it has none.
func metric(r *prometheus.Registry, name string) (sum float64) {
	for _, f := range must(r.Gather()) {
		if f.GetName() == name {
			for _, m := range f.Metric {
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
			return sum
		}
	}
	return -1
}

func TestMetricsAndStatusPage(t *testing.T) {
	longtest.SkipSlow(t)
	members := prometheus.NewRegistry()
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		page := func(n *stele.Node) string {
			w := httptest.NewRecorder()
			statuspage.Handler(n).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
			return w.Body.String()
		}
		require.Zero(t, metric(members, "stele_clients"))
		require.NotContains(t, page(c.Node(0)), "Clients")

		own := prometheus.NewRegistry()
		n, other := c.Connect(func(cfg *stele.ClientConfig) { cfg.Metrics = own }), c.Connect()
		must(n.CreateTopic(ctx, "orders", stele.TopicConfig{}))
		produce(ctx, t, n, "orders", 0, 7)
		eventually(ctx, t, "each member counts both", func() bool {
			return metric(members, "stele_clients") == 6 && metric(own, "stele_client_link_up") == 3
		})
		require.EqualValues(t, 1, metric(own, "stele_client_ready"))
		require.EqualValues(t, 7, metric(own, "stele_produced_records_total"))
		for _, name := range []string{"stele_ready", "stele_disk_free_bytes", "stele_members"} {
			require.EqualValues(t, -1, metric(own, name), "alerts on members use %s", name)
		}
		for _, from := range []*stele.Node{c.Node(0), n} {
			require.Contains(t, page(from), "<dt>Clients</dt><dd>2</dd>")
			require.Contains(t, page(from), "3 <small>of 3</small>")
		}

		other.Abort()
		c.CutClient(n)
		eventually(ctx, t, "both are forgotten", func() bool {
			return metric(members, "stele_clients") == 0 && metric(own, "stele_client_ready") == 0 && metric(own, "stele_client_link_up") == 0
		})
		n.Abort()
		require.Empty(t, must(own.Gather()))
	}, func(cfg *stele.Config) { cfg.Metrics = members })
}
