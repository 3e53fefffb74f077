package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// printSummary prints a line of medians for each cell.
func printSummary(w io.Writer, results []result.Result) {
	for _, s := range result.Group(results) {
		fmt.Fprintf(w, "%-13s %-17s v=%-5d p=%-4d if=%-4d b=%-4d n=%d",
			s.Mode, s.Subject, s.ValueSize, s.Partitions, s.Inflight, s.Batch, len(s.Runs))

		if len(s.Runs) > 0 {
			fmt.Fprintf(w, " %8.0f op/s  p50 %6.2f p99 %6.2f ms  cpu %6.2f s/Mop %5.1f%%  rss %4.0f MiB  start %.1f s  other %.0f%%",
				s.Median(result.Rate), s.Median(result.P50), s.Median(result.P99), s.Median(result.CPU),
				s.Median(func(r result.Result) float64 { return r.CPUPct }),
				s.Median(func(r result.Result) float64 { return r.PeakRSSMiB }),
				s.Median(func(r result.Result) float64 { return r.StartS }),
				s.Median(func(r result.Result) float64 { return r.OtherCPU }))
			fmt.Fprintf(w, "  disk %.0f MB/s", s.Median(func(r result.Result) float64 { return r.Disk.Synced }))
			if !s.HasSubject() && s.DiskLimit > 0 {
				fmt.Fprintf(w, ", direct %.0f, writeback %.0f", s.Median(func(r result.Result) float64 { return r.Disk.Direct }),
					s.Median(func(r result.Result) float64 { return r.Disk.Writeback }))
			}
			if written := s.Median(result.DeviceBytes); written > 0 {
				fmt.Fprintf(w, "  written %.2fx", written)
			}
			for _, key := range slices.Sorted(maps.Keys(s.Runs[0].Extra)) {
				fmt.Fprintf(w, " %s=%.4g", key, s.Median(result.Extra(key)))
			}
		}

		if s.PeerBatch > 0 {
			fmt.Fprintf(w, " peer-batch=%d", s.PeerBatch)
		}
		if s.Values != "" || s.Codec != "" {
			fmt.Fprintf(w, " values=%s codec=%s", cmp.Or(s.Values, "random"), cmp.Or(s.Codec, "none"))
		}
		if s.Keys > 0 {
			fmt.Fprintf(w, " keys=%d", s.Keys)
		}
		if s.Writes > 0 {
			fmt.Fprintf(w, " writes=%d%%", s.Writes)
		}
		if s.Prefetch > 0 {
			fmt.Fprintf(w, " prefetch=%d", s.Prefetch)
		}
		if s.Tenants > 0 || s.Ordered {
			fmt.Fprintf(w, " tenants=%d ordered=%v", s.Tenants, s.Ordered)
		}
		if s.Arrivals > 0 {
			fmt.Fprintf(w, " arrivals=%d", s.Arrivals)
		}
		if s.Delay > 0 {
			fmt.Fprintf(w, " delay=%v", s.Delay)
		}
		if s.Stale {
			fmt.Fprint(w, " stale")
		}
		if s.Client {
			fmt.Fprint(w, " client")
		}
		if s.DiskLimit > 0 {
			fmt.Fprintf(w, " disk-limit=%d", s.DiskLimit)
		}

		if !s.Durable {
			fmt.Fprint(w, " UNSYNCED")
		}
		if !s.Encrypted && s.HasSubject() {
			fmt.Fprint(w, " UNENCRYPTED")
		}
		if s.Noisy() {
			fmt.Fprint(w, " NOISY")
		}
		if i := slices.IndexFunc(s.Runs, func(r result.Result) bool { return r.Errors > 0 }); i >= 0 {
			fmt.Fprintf(w, " errors=%d (%s)", s.Runs[i].Errors, s.Runs[i].FirstErr)
		}
		if len(s.Failed) > 0 {
			fmt.Fprintf(w, " FAILED: %s", s.Failed[0].Err)
		}
		fmt.Fprintln(w)
	}
}
