package cli

import (
	"fmt"
	"slices"
	"strings"
)

// A lineSet is a set of line numbers that grows roughly in order.
type lineSet struct {
	through int64   // all lines up to this one
	later   []int64 // in any order; at most those of one request
}

func (s *lineSet) add(number int64) { s.later = append(s.later, number) }

// String names the lines, as in "lines 1 to 5, 7".
func (s *lineSet) String() string {
	type span struct{ first, last int64 }
	var spans []span
	if s.through > 0 {
		spans = append(spans, span{1, s.through})
	}
	for _, number := range slices.Sorted(slices.Values(s.later)) {
		if n := len(spans); n > 0 && spans[n-1].last == number-1 {
			spans[n-1].last = number
		} else {
			spans = append(spans, span{number, number})
		}
	}

	var parts []string
	for _, run := range spans {
		if run.first == run.last {
			parts = append(parts, fmt.Sprint(run.first))
		} else {
			parts = append(parts, fmt.Sprintf("%d to %d", run.first, run.last))
		}
	}
	if len(spans) == 1 && spans[0].first == spans[0].last {
		return "line " + parts[0]
	}
	return "lines " + strings.Join(parts, ", ")
}

// describe names lines.
func describe(lines []line) string {
	var all lineSet
	for _, l := range lines {
		all.add(l.number)
	}
	return all.String()
}
