package main

import (
	"bytes"
	"fmt"
	"html"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A chart is a grid of bar charts, each with its own linear scale from zero.
type chart struct {
	title, subtitle string
	panels          []panel
}

type panel struct {
	title, detail string
	bars          []bar
}

type bar struct {
	subject, label string
	value          float64
	inner          float64 // a smaller value drawn darker, or zero
}

var modeTitles = map[string]string{
	"produce": "Produce",
	"live":    "Produce with a live consumer",
	"latency": "Producer to consumer",
	"group":   "Consumer group",
	"queue":   "Queue receive and ack",
}

// panels returns a panel for each workload that compares Stele with a peer, except those with
// independent arrivals or network delay.
func panels(all []*workload, barOf func(*result.Series) bar) (list []panel) {
	for _, w := range all {
		if w.of(stele) == nil || len(w.series) < 2 || w.Arrivals > 0 || w.Delay > 0 {
			continue
		}
		p := panel{title: modeTitles[w.Mode], detail: w.String()}
		for _, s := range w.series {
			p.bars = append(p.bars, barOf(s))
		}
		list = append(list, p)
	}
	return list
}

func throughputChart(all []*workload) chart {
	return chart{"Throughput", "Records per second; longer is better. Each panel has its own scale.",
		panels(inModes(all, "produce", "live", "group", "queue"), func(s *result.Series) bar {
			return bar{subject: s.Subject, label: median(s, result.Rate), value: s.Median(result.Rate)}
		})}
}

func latencyChart(all []*workload) chart {
	return chart{"Latency", "Milliseconds at p50 (dark) and p99 (light); shorter is better. Each panel has its own scale.",
		panels(inModes(all, "produce", "latency"), func(s *result.Series) bar {
			return bar{s.Subject, median(s, result.P50) + " / " + median(s, result.P99), s.Median(result.P99), s.Median(result.P50)}
		})}
}

// Layout, in pixels.
const (
	margin, headerHeight                = 20, 72
	panelWidth, panelHeader, panelGap   = 440, 40, 18
	nameWidth, barWidth, barHeight, row = 132, 210, 15, 20
)

func (c chart) svg() []byte {
	var body bytes.Buffer
	text := func(x, y int, attributes, s string) {
		fmt.Fprintf(&body, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, html.EscapeString(s))
	}

	text(margin, 30, `font-size="18" font-weight="bold"`, c.title)
	text(margin, 50, `fill="#57606a"`, c.subtitle)

	top := headerHeight
	bottom := headerHeight
	for i, p := range c.panels {
		left := margin + i%2*panelWidth
		if i%2 == 0 {
			top = bottom
		}

		text(left, top+13, `font-size="13" font-weight="bold"`, p.title)
		text(left, top+30, `fill="#57606a"`, p.detail)

		var longest float64
		for _, b := range p.bars {
			longest = max(longest, b.value, 1e-9)
		}
		for j, b := range p.bars {
			x := left + nameWidth
			y := top + panelHeader + j*row
			color := "#6e7781"
			if b.subject == stele {
				color = "#0969da"
			}

			rect := func(value, opacity float64) {
				fmt.Fprintf(&body, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s" fill-opacity="%g"/>`+"\n",
					x, y, value/longest*barWidth, barHeight, color, opacity)
			}
			if b.inner > 0 {
				rect(b.value, 0.35)
				rect(b.inner, 1)
			} else {
				rect(b.value, 1)
			}
			text(x-8, y+12, `text-anchor="end"`, displayName(b.subject))
			text(x+int(b.value/longest*barWidth)+6, y+12, `font-size="11"`, b.label)
		}

		bottom = max(bottom, top+panelHeader+len(p.bars)*row+panelGap)
	}

	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" `+
		`role="img" font-family="Helvetica, Arial, sans-serif" font-size="12" fill="#1f2328">
<title>%[3]s</title>
<rect width="%[1]d" height="%[2]d" fill="#fff"/>
%[4]s</svg>
`, margin+2*panelWidth, bottom, html.EscapeString(c.title), body.Bytes())
}
