//go:build integration

package longwork

import (
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An exception is a row of the manual's table. Its operations may not finish while one of its events recurs.
type exception struct {
	row        string // the first cell, up to any comma
	operations []string
	events     []string
}

var exceptions = []exception{
	{"A full backup in the archive", []string{"first point", "base"}, []string{"restarts"}},
	{"A snapshot of a store or state machine", []string{"snapshot"}, []string{"restarts"}},
	{"The search for superseded records", []string{"compaction"}, []string{"restarts", "transfers"}},
	{"The upload of one large write", []string{"large Produce", "large Put"}, []string{"restarts", "transfers"}},
	{"The download of one large value", []string{"large Get"}, []string{"restarts"}},
}

// eventWords has the manual's words for each event.
var eventWords = map[string]string{
	"writes":     "retention",
	"deletions":  "deletion",
	"partitions": "added partition",
	"transfers":  "leadership transfer",
	"restarts":   "restart",
}

func isException(p pair) bool {
	return slices.ContainsFunc(exceptions, func(e exception) bool {
		return slices.Contains(e.operations, p.operation) && slices.Contains(e.events, p.event)
	})
}

func TestTheManualListsTheExceptionsAndNoOthers(t *testing.T) {
	wanted := map[string][]string{}
	for _, e := range exceptions {
		wanted[e.row] = slices.Sorted(slices.Values(e.events))
	}

	assert.Equal(t, wanted, eventsInManual(t))
}

func TestTheListsNameOperationsAndEventsThatExist(t *testing.T) {
	named := slices.Clone(quickPairs)
	for _, e := range exceptions {
		for _, operation := range e.operations {
			for _, event := range e.events {
				named = append(named, pair{operation, event})
			}
		}
	}

	for _, p := range named {
		assert.True(t, slices.ContainsFunc(operations, func(op operation) bool { return op.name == p.operation }), p.operation)
		assert.True(t, slices.ContainsFunc(events, func(e event) bool { return e.name == p.event }), p.event)
	}
}

// eventsInManual returns the sorted events that each row of the table names in its second cell.
func eventsInManual(t *testing.T) map[string][]string {
	page, err := os.ReadFile("../../../docs/cluster.md")
	require.NoError(t, err)

	_, section, _ := strings.Cut(string(page), "\n## Long operations\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, rows, found := strings.Cut(section, "---|\n")
	require.True(t, found, "the manual has no table of long operations")

	listed := map[string][]string{}
	for line := range strings.Lines(rows) {
		cells := strings.Split(line, "|")
		if len(cells) < 3 {
			break
		}

		var named []string
		for event, words := range eventWords {
			if strings.Contains(cells[2], words) {
				named = append(named, event)
			}
		}

		row, _, _ := strings.Cut(strings.TrimSpace(cells[1]), ",")
		listed[row] = slices.Sorted(slices.Values(named))
	}
	return listed
}
