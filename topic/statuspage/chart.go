package statuspage

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/storage"
)

const (
	// The chart's time axis grows from minWindow to maxWindow.
	minWindow, maxWindow = 30 * time.Second, 5 * time.Minute
	// chartSize is the width and height of the chart's view box.
	chartSize = 100
)

// A meter derives throughput from the end offsets in successive snapshots.
type meter struct {
	ends    map[storage.GroupID]sample
	samples []sample // records per second, oldest first
}

type sample struct {
	at    time.Time
	value float64
}

// A chart is a line of records per second. It is empty before the second snapshot.
type chart struct {
	Line, Area string // SVG points
	Rate, Top  int64
	Window     time.Duration
}

func (m *meter) observe(now time.Time, partitions []*partition) chart {
	ends := make(map[storage.GroupID]sample, len(partitions))
	rate := 0.0
	measured := false
	for _, p := range partitions {
		if !p.Known() || p.Topic.IsSystem() {
			continue
		}
		end := float64(p.Report.End)
		ends[p.place.Group] = sample{now, end}
		if last, ok := m.ends[p.place.Group]; ok && now.Sub(last.at) <= maxWindow {
			rate += max(end-last.value, 0) / now.Sub(last.at).Seconds()
			measured = true
		}
	}

	m.ends = ends
	m.samples = slices.DeleteFunc(m.samples, func(s sample) bool { return now.Sub(s.at) > maxWindow })
	if !measured {
		return chart{}
	}

	m.samples = append(m.samples, sample{now, rate})
	return plot(m.samples)
}

func plot(samples []sample) chart {
	last := samples[len(samples)-1]
	peak := 10.0
	for _, s := range samples {
		peak = max(peak, s.value)
	}
	step := math.Pow(10, math.Floor(math.Log10(peak)))
	top := math.Ceil(peak/step) * step

	window := max(last.at.Sub(samples[0].at), minWindow)
	x := func(s sample) float64 { return chartSize * (1 - last.at.Sub(s.at).Seconds()/window.Seconds()) }
	var line strings.Builder
	for _, s := range samples {
		fmt.Fprintf(&line, "%.1f,%.1f ", x(s), chartSize*(1-s.value/top))
	}
	return chart{
		Line:   line.String(),
		Area:   fmt.Sprintf("%s%d,%[2]d %.1f,%[2]d", line.String(), chartSize, x(samples[0])),
		Rate:   int64(math.Round(last.value)),
		Top:    int64(top),
		Window: window.Round(time.Second),
	}
}
