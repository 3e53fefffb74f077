package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

const stele = "stele"

// A workload holds the results of all subjects under the same parameters.
type workload struct {
	result.Cell                  // with Subject empty
	series      []*result.Series // with successful runs; Stele first
	failed      []result.Result
}

func workloads(results []result.Result) (all []*workload) {
	byCell := map[result.Cell]*workload{}
	for _, s := range result.Group(results) {
		cell := s.Cell
		cell.Subject = ""
		w := byCell[cell]
		if w == nil {
			w = &workload{Cell: cell}
			byCell[cell] = w
			all = append(all, w)
		}
		w.failed = append(w.failed, s.Failed...)
		if len(s.Runs) > 0 && s.Subject == stele {
			w.series = slices.Insert(w.series, 0, s)
		} else if len(s.Runs) > 0 {
			w.series = append(w.series, s)
		}
	}
	return all
}

// inModes returns the workloads of some modes that have a successful run.
func inModes(all []*workload, modes ...string) []*workload {
	return slices.DeleteFunc(slices.Clone(all), func(w *workload) bool {
		return len(w.series) == 0 || !slices.Contains(modes, w.Mode)
	})
}

// onDisk returns the workloads whose disk is limited, or the others.
func onDisk(all []*workload, limited bool) []*workload {
	return slices.DeleteFunc(slices.Clone(all), func(w *workload) bool { return (w.DiskLimit > 0) != limited })
}

// split returns the workloads that satisfy f, and the others.
func split(all []*workload, f func(*workload) bool) (yes, no []*workload) {
	for _, w := range all {
		if f(w) {
			yes = append(yes, w)
		} else {
			no = append(no, w)
		}
	}
	return yes, no
}

// of returns the series of a subject, or nil.
func (w *workload) of(subject string) *result.Series {
	if i := slices.IndexFunc(w.series, func(s *result.Series) bool { return s.Subject == subject }); i >= 0 {
		return w.series[i]
	}
	return nil
}

// rankedPeers returns the series of all subjects but Stele, in ascending order of m.
func (w *workload) rankedPeers(m result.Metric) []*result.Series {
	peers := slices.DeleteFunc(slices.Clone(w.series), func(s *result.Series) bool { return s.Subject == stele })
	slices.SortFunc(peers, func(a, b *result.Series) int { return cmp.Compare(a.Median(m), b.Median(m)) })
	return peers
}

// String describes the parameters that matter in the workload's mode.
func (w *workload) String() string {
	terms := w.modeTerms()

	if w.Keys > 0 {
		terms = append(terms, count(w.Keys, "key"))
	}
	if w.Writes > 0 {
		terms = append(terms, fmt.Sprintf("%d%% writes", w.Writes))
	}
	if w.Prefetch > 0 {
		terms = append(terms, count(w.Prefetch, "prefetched job"))
	}
	if w.Tenants > 0 {
		terms = append(terms, count(w.Tenants, "tenant")+" with limits")
	}
	if w.Ordered {
		terms = append(terms, "in order by key")
	}
	if w.Values == "json" {
		terms = append(terms, "JSON")
	}
	if w.Codec != "" {
		terms = append(terms, "codec "+w.Codec)
	}
	if w.Stale {
		terms = append(terms, "stale reads")
	}
	if w.Client {
		terms = append(terms, "from a client")
	}
	if w.Delay > 0 {
		terms = append(terms, fmt.Sprintf("%g ms of delay", float64(w.Delay.Microseconds())/1e3))
	}
	if w.Encrypted {
		terms = append(terms, "encrypted")
	}
	if w.Nodes != 3 {
		terms = append(terms, count(w.Nodes, "node"))
	}
	if w.DiskLimit > 0 {
		terms = append(terms, thousands(w.DiskLimit)+" MB/s disk")
	}
	if !w.Durable {
		terms = append(terms, "unsynced")
	}
	return strings.Join(terms, ", ")
}

// modeTerms describes the parameters whose meaning depends on the mode.
func (w *workload) modeTerms() []string {
	size := byteSize(int64(w.ValueSize))
	partitions := count(w.Partitions, "partition")

	var terms []string
	switch w.Mode {
	case "produce", "keyed", "dedup", "live", "flood":
		terms = []string{size, partitions, thousands(w.Inflight) + " in flight"}
		if w.Batch > 1 {
			terms = append(terms, "batches of "+thousands(w.Batch))
		}
		if w.PeerBatch > 0 {
			terms = append(terms, "peers batch "+thousands(w.PeerBatch))
		}
		if w.Sync {
			terms = append(terms, "blocking")
		}
	case "propose", "put", "cas", "grow":
		terms = []string{w.Mode, size, count(w.Inflight, "writer")}
	case "transact", "transact-work", "commit", "decide":
		terms = []string{size, partitions, count(w.Inflight, "caller")}
	case "backlog":
		terms = []string{count(int(w.LoadBytes)/w.ValueSize, "job"), partitions}
	case "rebuild":
		terms = []string{size, count(w.Inflight, "writer")}
	case "get", "watch", "tail":
		terms = []string{w.Mode, size, count(w.Inflight, "reader")}
	case "keys":
		terms = []string{count(int(w.LoadBytes)/w.ValueSize, "key") + " with values of " + size}
	case "snapshot":
		terms = []string{"a snapshot of " + byteSize(w.LoadBytes)}
	case "schedule":
		terms = []string{thousands(int(w.LoadBytes)/w.ValueSize) + " waiting", size, thousands(w.Rate) + " due per second"}
	case "latency":
		terms = []string{size, partitions, thousands(w.Rate) + " records/s"}
	case "group":
		terms = []string{size, partitions}
		if !w.Client { // Stele's client commits by time
			terms = append(terms, "commit every "+thousands(w.Batch))
		}
	case "queue":
		terms = []string{size, partitions, count(w.Inflight, "worker"), "batches of " + thousands(w.Batch)}
		if w.Sync {
			terms = append(terms, "separate Receive and Ack")
		}
	case "consume", "coldread", "restart", "mirror", "seek":
		terms = []string{byteSize(w.LoadBytes) + " of " + size + " records", partitions}
	case "failover":
		terms = []string{"crash under load", partitions}
	case "idle-failover":
		terms = []string{fmt.Sprintf("crash after %g s idle", w.Warmup.Seconds()), partitions}
	case "handover":
		terms = []string{"graceful stop", partitions}
	default:
		terms = []string{partitions}
	}

	if w.Arrivals > 0 {
		terms = []string{w.Mode, size, thousands(w.Arrivals) + " calls/s"}
		if w.Partitions > 1 {
			terms = append(terms, partitions)
		}
	}
	return terms
}

func displayName(subject string) string {
	return cmp.Or(map[string]string{
		stele:                "Stele",
		"river":              "River",
		"nats-tcp":           "NATS",
		"nats-procs":         "NATS (processes)",
		"hraft-tcp":          "hashicorp/raft",
		"etcd-grpc":          "etcd",
		"etcd-inproc":        "etcd (in process)",
		"dragonboat-tcp":     "dragonboat",
		"dragonboat-default": "dragonboat (default)",
	}[subject], subject)
}

func count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return thousands(n) + " " + noun
}

func byteSize(n int64) string {
	if n%1000 == 0 && n%1024 != 0 {
		return thousands(int(n/1000)) + " KB"
	}
	units := []string{"B", "KiB", "MiB", "GiB"}
	for ; len(units) > 1 && n >= 1024 && n%1024 == 0; units = units[1:] {
		n /= 1024
	}
	return fmt.Sprint(n, " ", units[0])
}

// thousands formats a non-negative number with separators.
func thousands(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", thousands(n/1000), n%1000)
}

// figure formats a non-negative measurement with about three significant digits.
func figure(v float64) string {
	switch {
	case v >= 99.95:
		unit := math.Pow(10, max(math.Floor(math.Log10(v))-2, 0))
		return thousands(int(math.Round(v/unit) * unit))
	case v >= 9.995:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
