package result

import "slices"

// A Series holds the repetitions of one cell.
type Series struct {
	Cell // with Rep set to zero
	// Runs holds the successful runs. Noisy runs are included only if there are no others.
	Runs []Result
	// Failed holds the runs that ended with an error.
	Failed []Result
}

// Group collects results into series, in order of first appearance.
func Group(results []Result) []*Series {
	var all []*Series
	byCell := map[Cell]*Series{}
	for _, r := range results {
		cell := r.Cell
		cell.Rep = 0
		s := byCell[cell]
		if s == nil {
			s = &Series{Cell: cell}
			byCell[cell] = s
			all = append(all, s)
		}
		if r.Err != "" {
			s.Failed = append(s.Failed, r)
		} else {
			s.Runs = append(s.Runs, r)
		}
	}
	for _, s := range all {
		if !s.Noisy() {
			s.Runs = slices.DeleteFunc(s.Runs, func(r Result) bool { return r.Noisy })
		}
	}
	return all
}

// Noisy reports whether the series has successful runs and all are noisy.
func (s *Series) Noisy() bool {
	return len(s.Runs) > 0 && !slices.ContainsFunc(s.Runs, func(r Result) bool { return !r.Noisy })
}

// Median returns the median of a metric over s.Runs, or zero if there are none.
func (s *Series) Median(m Metric) float64 { return RangeOf(s.Runs, m).Median }

// A Range summarizes a figure of several runs.
type Range struct{ Min, Median, Max float64 }

// Over returns the range of the ratio of r to other, from the least to the most
// favorable pair of runs. Its median is the ratio of the medians.
func (r Range) Over(other Range) Range {
	return Range{r.Min / other.Max, r.Median / other.Median, r.Max / other.Min}
}

// RangeOf returns the range of a metric, which is zero if there are no runs.
func RangeOf(runs []Result, m Metric) Range {
	if len(runs) == 0 {
		return Range{}
	}
	var values []float64
	for _, r := range runs {
		values = append(values, m(r))
	}
	slices.Sort(values)
	last := len(values) - 1
	return Range{values[0], (values[last/2] + values[len(values)/2]) / 2, values[last]}
}

// A Metric selects one figure of a result.
type Metric func(Result) float64

// Rate returns records per second.
func Rate(r Result) float64 { return r.OpsPerS }

// P50 returns the median latency in milliseconds.
func P50(r Result) float64 { return r.P50us / 1e3 }

// P99 returns the 99th percentile of latency in milliseconds.
func P99(r Result) float64 { return r.P99us / 1e3 }

// CPU returns CPU seconds per million records.
func CPU(r Result) float64 { return r.CPUSPerMop }

// DeviceBytes returns the bytes written to the device per payload byte and replica.
func DeviceBytes(r Result) float64 { return r.DiskAmp / float64(r.Nodes) }

// Extra returns the metric that selects a key of Result.Extra.
func Extra(key string) Metric { return func(r Result) float64 { return r.Extra[key] } }
