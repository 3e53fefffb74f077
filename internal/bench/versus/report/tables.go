package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A table is a titled Markdown table whose first row is the header.
type table struct {
	title string
	rows  [][]string
}

func (t *table) add(cells ...string) { t.rows = append(t.rows, cells) }

func (t table) String() string {
	if len(t.rows) < 2 {
		return ""
	}
	text := "### " + t.title + "\n\n"
	for i, row := range t.rows {
		text += "| " + strings.Join(row, " | ") + " |\n"
		if i == 0 {
			text += strings.Repeat("|---", len(row)) + "|\n"
		}
	}
	return text + "\n"
}

// A column is a metric with a heading.
type column struct {
	heading string
	metric  result.Metric
}

var (
	p50 = column{"p50 ms", result.P50}
	p99 = column{"p99 ms", result.P99}
	cpu = column{"CPU s/M", result.CPU}

	written = column{"Write amplification", result.DeviceBytes}
	peak    = column{"Peak resident MiB", func(r result.Result) float64 { return r.PeakRSSMiB }}
)

func extra(heading, key string, scale float64) column {
	return column{heading, func(r result.Result) float64 { return r.Extra[key] * scale }}
}

func markdown(all []*workload) string {
	var text strings.Builder
	calls := inModes(all, "produce", "propose", "put", "cas", "get", "transact")
	arrivals, closed := split(calls, func(w *workload) bool { return w.Arrivals > 0 })
	blocking, pipelined := split(inModes(closed, "produce"), func(w *workload) bool { return w.Sync })
	filled, _ := split(inModes(closed, "put", "cas", "get"), func(w *workload) bool { return w.Keys > 0 })

	for _, t := range []table{
		machineTable(all),
		rateTable("Blocking Produce, calls per second", blocking, p50, p99, cpu),
		rateTable("State machines and keys, calls per second", inModes(closed, "propose", "put", "cas", "get"), p50, p99, cpu, written),
		subjectTable("Memory with a filled store", filled, peak),
		subjectTable("A growing store", inModes(all, "grow"), column{"Puts/s", result.Rate}, p50, p99,
			extra("Worst second, p50 ms", "worst_second_p50_ms", 1), written, peak),
		subjectTable("Filled stores", inModes(all, "rebuild"), column{"Puts/s", result.Rate}, p99, written,
			extra("MiB per node", "disk_mib", 1), extra("MiB of database", "database_mib", 1), extra("Rebuild s", "rebuild_s", 1)),
		rateTable("Writes to two topics, calls per second", inModes(closed, "transact"), p50, p99, cpu),
		rateTable("Writes to two topics with a queue and a group: jobs per second, and the time until they start",
			inModes(all, "transact-work"), p50, p99, cpu),
		rateTable("A row and a job in one commit: jobs per second, and the time until they start", inModes(all, "commit"), p50, p99, cpu),
		rateTable("Three reads, a row and a job in one transaction, calls per second", inModes(all, "decide"), p50, p99, cpu),
		rateTable("A backlog of empty jobs, completed per second", inModes(all, "backlog"), cpu),
		subjectTable("Independent arrivals", arrivals, column{"Calls/s", result.Rate}, p50, p99, cpu),
		rateTable("Produce, records per second", onDisk(pipelined, false), p50, p99, cpu, written),
		rateTable("Produce on a limited disk, records per second", onDisk(pipelined, true), p50, p99, cpu, written),
		keyedTable(all),
		subjectTable("ProduceAsync without a limit on records in flight", inModes(all, "flood"), column{"Records/s", result.Rate},
			extra("With the limit", "throttled_ops_per_s", 1), extra("Share", "share", 1), peak),
		subjectTable("Blocking writes through one node, with message IDs", inModes(all, "dedup"), column{"Records/s", result.Rate},
			extra("Without IDs", "plain_ops_per_s", 1),
			extra("Share", "share", 1), cpu, extra("CPU s/M without IDs", "plain_cpu_s_per_mop", 1)),
		subjectTable("Large state", inModes(all, "keys", "snapshot"),
			column{"Seconds", func(r result.Result) float64 { return r.Seconds }}, peak),
		subjectTable("Scheduled records", inModes(all, "schedule"), column{"Late, p50 ms", result.P50}, column{"Late, p99 ms", result.P99}, peak),
		rateTable("Produce with a live consumer, records received per second", inModes(all, "live"), p50, p99, cpu),
		subjectTable("Latency from producer to consumer", inModes(all, "latency"),
			column{"Records/s", result.Rate}, p50, p99, column{"p99.9 ms", func(r result.Result) float64 { return r.P999us / 1e3 }}),
		rateTable("Consumer groups, records committed per second", inModes(all, "group"), cpu),
		rateTable("Queues, jobs acknowledged per second", inModes(all, "queue"), cpu),
		rateTable("Read, records per second", inModes(all, "consume"), cpu),
		subjectTable("Reads beside writes", inModes(all, "coldread"),
			column{"Cold records/s", result.Rate}, extra("Warm records/s", "warm_ops_per_s", 1), extra("MiB from disk, cold", "disk_read_mib", 1),
			extra("Write p99 ms, no reader", "baseline_p99_us", 1e-3), column{"Write p99 ms, cold", result.P99},
			extra("Write p99 ms, warm", "warm_p99_us", 1e-3)),
		subjectTable("Failover", inModes(all, "failover", "idle-failover", "handover"),
			extra("Longest gap between acknowledgements, ms", "gap_ms", 1)),
		subjectTable("Idle partitions", inModes(all, "idle"),
			column{"Create and write to each, s", func(r result.Result) float64 { return r.Extra["create_s"] + r.Extra["touch_s"] }},
			column{"Idle CPU, % of a core", func(r result.Result) float64 { return r.CPUPct }},
			extra("Resident MiB", "rss_mib", 1), extra("Heap MiB", "heap_inuse_mib", 1)),
		subjectTable("Restart", inModes(all, "restart"), extra("Close s", "close_s", 1),
			extra("Open until the first acknowledgement, s", "restart_first_ack_s", 1), peak),
		subjectTable("Starts", inModes(all, "start"), extra("New, until the first write, ms", "new_ms", 1),
			extra("Close, ms", "close_ms", 1), extra("Reopened, until the first write, ms", "reopened_ms", 1)),
		subjectTable("Resizing", inModes(all, "resize"), extra("From one node to three, ms", "grow_ms", 1),
			extra("Removing a fourth, ms", "remove_ms", 1)),
		subjectTable("A cluster that grows by itself", inModes(all, "grown"), extra("From one node to three, ms", "grow_ms", 1),
			extra("Reopened, until the first write, ms", "reopened_ms", 1)),
		rateTable("One write for many readers, writes per second", inModes(all, "watch", "tail"), p50, cpu),
		rateTable("Seeks by time, per second", inModes(all, "seek"), p50, cpu),
		problemTable(all),
	} {
		text.WriteString(t.String())
	}
	return text.String()
}

// median formats a figure of s, which may be nil.
func median(s *result.Series, m result.Metric) string {
	if s == nil {
		return "–"
	}
	return figure(s.Median(m))
}

// withRange formats a median, followed by the minimum and maximum if they differ.
func withRange(r result.Range, format string) string {
	text := fmt.Sprintf(format, figure(r.Median))
	if low, high := figure(r.Min), figure(r.Max); low != high {
		text += " (" + low + " to " + high + ")"
	}
	return text
}

func rates(s *result.Series) result.Range { return result.RangeOf(s.Runs, result.Rate) }

// runs describes the least number of runs among some series, and their timing.
func runs(series ...*result.Series) string {
	n := len(series[0].Runs)
	for _, s := range series {
		n = min(n, len(s.Runs))
	}
	if s := series[0]; slices.Contains([]string{"produce", "keyed", "live", "latency", "group", "queue", "idle"}, s.Mode) {
		return fmt.Sprintf("%d × (%g + %g s)", n, s.Warmup.Seconds(), s.Duration.Seconds())
	}
	return fmt.Sprint(n)
}

// rateTable has a row per workload with each subject's rate. For each cost it shows
// Stele's and the lowest of any peer, which need not be the fastest peer.
func rateTable(title string, all []*workload, costs ...column) table {
	subjects := []string{stele}
	header := []string{"Workload", "Stele"}
	for _, w := range all {
		for _, s := range w.series {
			if !slices.Contains(subjects, s.Subject) {
				subjects = append(subjects, s.Subject)
				header = append(header, displayName(s.Subject))
			}
		}
	}
	header = append(header, "Stele / best peer")
	for _, c := range costs {
		header = append(header, c.heading+": Stele / lowest peer")
	}

	t := table{title, [][]string{append(header, "Runs")}}
	for _, w := range all {
		row := []string{w.String()}
		ours := w.of(stele)
		ratio := "–"
		for _, subject := range subjects {
			rate := "–"
			if s := w.of(subject); s != nil {
				rate = withRange(rates(s), "%s")
			}
			row = append(row, rate)
		}

		if peers := w.rankedPeers(result.Rate); ours != nil && len(peers) > 0 {
			ratio = withRange(rates(ours).Over(rates(peers[len(peers)-1])), "**%s**")
		}
		row = append(row, ratio)

		for _, c := range costs {
			lowest := append(w.rankedPeers(c.metric), nil)[0]
			row = append(row, median(ours, c.metric)+" / "+median(lowest, c.metric))
		}
		t.add(append(row, runs(w.series...))...)
	}
	return t
}

// keyedTable compares Stele's keyed writes with the same workload sent to the leaders.
func keyedTable(all []*workload) table {
	t := table{title: "Keyed records through one node, records per second"}
	t.add("Workload", "Keyed", "Sent to each leader", "Share", p50.heading, p99.heading, "Runs")
	for _, w := range inModes(all, "keyed") {
		keyed := w.series[0]
		cell := w.Cell
		share := "–"
		cell.Mode = "produce"
		var direct *result.Series
		if i := slices.IndexFunc(all, func(w *workload) bool { return w.Cell == cell }); i >= 0 {
			direct = all[i].of(keyed.Subject)
		}
		if direct != nil {
			share = fmt.Sprintf("**%.0f%%**", 100*keyed.Median(result.Rate)/direct.Median(result.Rate))
		}
		t.add(w.String(), median(keyed, result.Rate), median(direct, result.Rate), share, median(keyed, result.P50),
			median(keyed, result.P99), runs(keyed))
	}
	return t
}

// subjectTable has a row per workload and subject.
func subjectTable(title string, all []*workload, columns ...column) table {
	header := []string{"Workload", "System"}
	for _, c := range columns {
		header = append(header, c.heading)
	}
	t := table{title, [][]string{append(header, "Runs")}}
	for _, w := range all {
		for _, s := range w.series {
			row := []string{w.String(), displayName(s.Subject)}
			for _, c := range columns {
				row = append(row, median(s, c.metric))
			}
			t.add(append(row, runs(s))...)
		}
	}
	return t
}

// machineTable has a row for each commit, machine and disk that has results.
func machineTable(all []*workload) table {
	type setup struct {
		result.Machine
		disk string
	}

	var setups []setup
	bySetup := map[setup][]result.Result{}
	for _, w := range all {
		for _, s := range w.series {
			for _, r := range s.Runs {
				key := setup{r.Machine, "unlimited"}
				if r.DiskLimit > 0 {
					key.disk = "limited to " + thousands(r.DiskLimit) + " MB/s"
				}
				if r.Disk.InMemory {
					key.disk += ", in memory"
				}
				if bySetup[key] == nil {
					setups = append(setups, key)
				}
				bySetup[key] = append(bySetup[key], r)
			}
		}
	}

	t := table{"Machines", [][]string{{"Commit", "Go", "CPU", "Disk", "Synced writes, MB/s", "Runs"}}}
	for _, s := range setups {
		processor := ""
		speed := ""
		if s.CPUs > 0 {
			processor = fmt.Sprintf("%d × %s", s.CPUs, s.CPU)
		}
		if r := result.RangeOf(bySetup[s], func(r result.Result) float64 { return r.Disk.Synced }); r.Max > 0 {
			speed = withRange(r, "%s")
		}
		t.add(cmp.Or(s.Commit, "–"), cmp.Or(s.Go, "–"), cmp.Or(processor, "–"), s.disk, cmp.Or(speed, "–"), thousands(len(bySetup[s])))
	}

	if len(setups) == 1 && setups[0].Machine == (result.Machine{}) {
		return table{} // the results predate these fields
	}
	return t
}

// settingsTable lists each subject's settings, followed by those that a mode adds.
func settingsTable(all []*workload) table {
	t := table{"Settings", [][]string{{"System", "Settings"}}}
	type clause struct{ subject, text string }
	seen := map[clause]bool{}
	for _, w := range all {
		for _, s := range w.series {
			common, specific, _ := strings.Cut(s.Runs[0].Note, result.ModeNote)
			if c := (clause{s.Subject, common}); !seen[c] && common != "" {
				seen[c] = true
				t.add(displayName(s.Subject), common)
			}
			if c := (clause{s.Subject, specific}); !seen[c] && specific != "" {
				seen[c] = true
				t.add(displayName(s.Subject)+", "+w.Mode, specific)
			}
		}
	}
	slices.SortStableFunc(t.rows[1:], func(a, b []string) int { return strings.Compare(a[0], b[0]) })
	return t
}

// problemTable lists what makes a figure missing or unreliable.
func problemTable(all []*workload) table {
	t := table{"Problems", [][]string{{"Mode", "Workload", "System", "Problem"}}}
	oneLine := strings.NewReplacer("\n", "; ", "|", `\|`)
	for _, w := range all {
		add := func(subject, problem string) {
			t.add(w.Mode, w.String(), displayName(subject), oneLine.Replace(problem))
		}
		for _, r := range w.failed {
			if !r.Unsupported {
				add(r.Subject, r.Err)
			}
		}
		for _, s := range w.series {
			if s.Noisy() {
				add(s.Subject, fmt.Sprintf("other processes used %.0f%% of the machine", s.Median(func(r result.Result) float64 { return r.OtherCPU })))
			}
			for _, r := range s.Runs {
				if r.Errors > 0 {
					add(s.Subject, fmt.Sprintf("%d writes failed, the first with: %s", r.Errors, r.FirstErr))
				}
			}
		}
	}
	return t
}
