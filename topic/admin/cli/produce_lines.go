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

// linesThrough returns the input lines that are done once l and all before it are.
func linesThrough(l line) lineSet {
	if l.shared {
		return lineSet{through: l.number - 1}
	}
	return lineSet{through: l.last}
}

// add adds the input lines of l, unless a later record is on them too.
func (s *lineSet) add(l line) {
	for number := l.number; number <= l.last && !l.shared; number++ {
		s.later = append(s.later, number)
	}
}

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
	if len(spans) == 0 {
		return "a part of line 1"
	}
	if len(spans) == 1 && spans[0].first == spans[0].last {
		return "line " + parts[0]
	}
	return "lines " + strings.Join(parts, ", ")
}

// describe names lines.
func describe(lines []line) string {
	var all lineSet
	for i, l := range lines {
		l.shared = i+1 < len(lines) && lines[i+1].number == l.number // each input line is named once
		all.add(l)
	}
	return all.String()
}
