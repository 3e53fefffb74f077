// Package violations collects what the audit of a workload finds.
package violations

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A List has the cases of each broken rule. Its zero value is empty.
type List struct{ cases map[string][]string }

// Add describes a case.
func (l *List) Add(rule, format string, args ...any) {
	if l.cases == nil {
		l.cases = map[string][]string{}
	}
	l.cases[rule] = append(l.cases[rule], fmt.Sprintf(format, args...))
}

// Err returns nil if the list is empty. Otherwise it counts the cases of each rule, with examples.
func (l *List) Err() error {
	if len(l.cases) == 0 {
		return nil
	}

	total := 0
	var text strings.Builder
	for _, rule := range slices.Sorted(maps.Keys(l.cases)) {
		cases := l.cases[rule]
		total += len(cases)
		fmt.Fprintf(&text, "\n%d times, %s: %s", len(cases), rule, strings.Join(cases[:min(len(cases), 3)], "; "))
	}
	return fmt.Errorf("%d violations:%s", total, &text)
}
