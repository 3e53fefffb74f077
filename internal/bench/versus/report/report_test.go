package main

import (
	"encoding/xml"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

func sample(t *testing.T) []*workload {
	const runs = `
{"mode":"produce","subject":"nats-tcp","ops_per_s":20000,"p50_us":9000,"p99_us":10000,"cpu_s_per_mop":30,"noisy":true,"other_cpu_pct":40}
{"mode":"produce","subject":"stele","ops_per_s":90000,"p50_us":1000,"p99_us":5000,"cpu_s_per_mop":10}
{"mode":"produce","subject":"stele","rep":1,"ops_per_s":500000,"p50_us":1000,"p99_us":5000,"cpu_s_per_mop":10}
{"mode":"produce","subject":"stele","rep":2,"ops_per_s":100000,"p50_us":1000,"p99_us":5000,"cpu_s_per_mop":10}
{"mode":"produce","subject":"stele","rep":2,"ops_per_s":1,"noisy":true}
{"mode":"produce","subject":"<peer>","ops_per_s":40000,"p50_us":2000,"p99_us":30000,"cpu_s_per_mop":20}
{"mode":"produce","subject":"etcd-grpc","err":"disk full"}
{"mode":"keyed","subject":"stele","ops_per_s":80000,"p50_us":2000,"p99_us":6000}`
	const cell = `{"value_size":1024,"partitions":16,"nodes":3,"inflight":512,"durable":true,"warmup_ns":1000000000,"duration_ns":2000000000,`
	results, err := result.Read(strings.NewReader(strings.ReplaceAll(runs, "{", cell)))
	require.NoError(t, err)
	return workloads(results)
}

func TestTables(t *testing.T) {
	text := markdown(sample(t))
	for _, row := range []string{
		"| Workload | Stele | NATS | <peer> | Stele / best peer |",
		"| 1 KiB, 16 partitions, 512 in flight | 100,000 | 20,000 | 40,000 | **2.50** | 1.00 / 2.00 | 5.00 / 10.0 | 10.0 / 20.0 | 1 × (1 + 2 s) |",
		"| 80,000 | 100,000 | **80%** | 2.00 | 6.00 |",
		"| etcd | disk full |",
		"| NATS | other processes used 40% of the machine |",
	} {
		require.Contains(t, text, row)
	}
	require.NotContains(t, text, "Failover")
}

func TestBarsAreProportional(t *testing.T) {
	widths := func(c chart) (list []float64) {
		var svg struct {
			Rects []struct {
				Width float64 `xml:"width,attr"`
			} `xml:"rect"`
		}
		require.NoError(t, xml.Unmarshal(c.svg(), &svg))
		for _, r := range svg.Rects[1:] { // the first is the background
			list = append(list, r.Width)
		}
		return list
	}
	require.Equal(t, []float64{210, 42, 84}, widths(throughputChart(sample(t))))
	require.Equal(t, []float64{35, 7, 70, 63, 210, 14}, widths(latencyChart(sample(t))))
}
