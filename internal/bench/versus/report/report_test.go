package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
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
		"| 1 KiB, 16 partitions, 512 in flight | 100,000 (90,000 to 500,000) | 20,000 | 40,000 | **2.50** (2.25 to 12.5) | 1.00 / 2.00 | 5.00 / 10.0 | 10.0 / 20.0 | 0.00 / 0.00 | 1 × (1 + 2 s) |",
		"| 80,000 | 100,000 | **80%** | 2.00 | 6.00 |",
		"| etcd | disk full |",
		"| NATS | other processes used 40% of the machine |",
	} {
		require.Contains(t, text, row)
	}
	require.NotContains(t, text, "Failover")
}

func TestLimitedDisk(t *testing.T) {
	const runs = `
{"subject":"stele","ops_per_s":900,"vda_bytes_per_payload_byte":6.3,"disk":{"synced_mb_s":190}}
{"subject":"stele","rep":1,"ops_per_s":1100,"vda_bytes_per_payload_byte":6.3,"disk":{"synced_mb_s":200}}
{"subject":"hraft-tcp","ops_per_s":1800,"vda_bytes_per_payload_byte":3,"disk":{"synced_mb_s":190}}
{"subject":"hraft-tcp","rep":1,"ops_per_s":2200,"vda_bytes_per_payload_byte":3,"disk":{"synced_mb_s":200}}`
	const cell = `{"mode":"produce","value_size":30000,"partitions":1,"nodes":3,"inflight":64,"durable":true,"peer_batch":8,"disk_limit_mb_s":200,
		"machine":{"commit":"abc","go":"go1","cpu":"Chip","cpus":2},"subject"`
	results, err := result.Read(strings.NewReader(strings.ReplaceAll(runs, `{"subject"`, cell)))
	require.NoError(t, err)
	text := markdown(workloads(results))
	for _, want := range []string{
		"| abc | go1 | 2 × Chip | limited to 200 MB/s | 195 (190 to 200) | 4 |",
		"### Produce on a limited disk",
		"| 30 KB, 1 partition, 64 in flight, peers batch 8, 200 MB/s disk | 1,000 (900 to 1,100) | 2,000 (1,800 to 2,200) | **0.50** (0.41 to 0.61) |",
		"| 2.10 / 1.00 | 2 ×",
	} {
		require.Contains(t, text, want)
	}
	require.NotContains(t, text, "### Produce, records")
}

func TestPublishedFiguresComeFromTheResults(t *testing.T) {
	const docs = "../../../../docs"
	read := func(dir, name string) string {
		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return strings.ReplaceAll(string(data), "\r\n", "\n")
	}
	dir := t.TempDir()
	stale, err := withTables(read("..", pageName), "stale\n")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, pageName), []byte(stale), 0o644))
	results := filepath.Join(dir, "results.jsonl")
	require.NoError(t, os.WriteFile(results, []byte(read("..", "results.jsonl")), 0o644))
	require.NoError(t, report([]string{results}, dir))
	for name, published := range map[string]string{pageName: "..", "throughput.svg": docs, "latency.svg": docs} {
		require.Equal(t, read(dir, name), read(published, name), "run: go run ./report -docs ../../../docs results.jsonl")
	}
}

func TestPageWithoutMarkers(t *testing.T) {
	for _, page := range []string{"", beginMarker, endMarker + beginMarker} {
		_, err := withTables(page, "tables")
		require.ErrorContains(t, err, "lacks the line")
	}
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
