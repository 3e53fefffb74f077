//go:build integration && unix

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// mistake runs a destructive command, and returns a function that runs the undo that it printed.
func (s *site) mistake(command string) (undo func()) {
	s.Helper()
	var result struct{ Effect struct{ Undo []string } }
	require.NoError(s, json.Unmarshal([]byte(s.stele(append(strings.Fields(command), "-json")...)), &result))
	require.NotEmpty(s, result.Effect.Undo, command)
	return func() {
		s.Helper()
		for _, line := range result.Effect.Undo {
			s.stele(strings.Fields(strings.Replace(line, "STORE", "archive", 1))...)
		}
	}
}

// post places the orders with the IDs in [from, to), and repeats each until it is accepted.
func (s *site) post(name string, from, to int) {
	s.Helper()
	for id := from; id < to; id++ {
		s.await("200 OK", func() string {
			response, err := http.Post("http://"+s.nodes[name].serve+"/orders", "application/json", strings.NewReader(fmt.Sprintf(`{"ID":"%d","Item":"tea"}`, id)))
			if err != nil {
				return err.Error()
			}
			defer response.Body.Close()
			return response.Status
		})
	}
}

// TestUndo repairs an operator's mistakes with the command alone, while the service keeps running.
func TestUndo(t *testing.T) {
	s := newSite(t)
	require.NoError(t, os.Mkdir(filepath.Join(s.dir, "mail"), 0o700))
	for _, name := range []string{"a", "b", "c"} {
		s.start(name, "-archive", "archive")
	}
	s.awaitCode("ready", "a", "b", "c")
	s.order("a", 0, 10)
	caughtUp := func() { s.await("lag 0\n", func() string { return s.stele("group", "describe", "-group", "sales") }) }
	caughtUp()

	t.Log("skip orders that wait to be counted, and undo that")
	undelete := s.mistake("delete -topic _stele.kv.sales") // the program sets a grace period
	s.post("b", 10, 20)
	s.await("records skipped: 10\n", func() string {
		return s.stele("group", "seek", "-group", "sales", "-topic", "orders", "-to", "end", "-dry-run")
	})
	seekBack := s.mistake("group seek -group sales -topic orders -to end")
	caughtUp()
	undelete()
	s.order("c", 20, 21)
	sold := func() string { return get(s.nodes["c"].serve, "/sales/tea") }
	s.await("200 11\n", sold)
	seekBack()
	caughtUp()
	s.await("200 21\n", sold) // the last order was delivered twice

	t.Log("delete the topics permanently, and restore them from the archive")
	s.stele("archive", "sync")
	s.order("a", 21, 30) // the deletion has these archived
	s.awaitMails(30)
	require.Contains(t, s.stele("delete", "-topic", "orders", "-dry-run"), "affects: the group sales")
	require.Contains(t, s.stele("delete", "-topic", "emails", "-dry-run"), "affects: its queue sender")
	undos := []func(){
		s.mistake("delete -topic orders -grace 0"),
		s.mistake("delete -topic emails -grace 0 -drop-jobs"),
		s.mistake("delete -topic _stele.kv.orders -grace 0"),
	}
	require.NotContains(t, s.stele("topics"), "orders")
	for _, undo := range undos {
		undo()
	}
	s.post("b", 30, 40)
	s.awaitOrders("c", 0, 40)
	s.awaitMails(40)
	s.await("200 40\n", sold)

	var want, got []string
	for line := range strings.Lines(s.stele("scan", "-topic", "orders")) {
		var o Order
		require.NoError(t, json.Unmarshal([]byte(line), &o))
		got = append(got, o.ID)
	}
	for id := range 40 {
		want = append(want, fmt.Sprint(id))
	}
	require.ElementsMatch(t, want, got)
}
