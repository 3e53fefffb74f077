//go:build integration

package cli

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

func TestCommandsPrintTheSameFromANodeThatDoesNotPack(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	records := []stele.Record{
		{Key: []byte("k"), Value: []byte("<a \"line\">\n\u2028")},
		{Key: []byte{}, Value: []byte{}},
		{Key: []byte("\xff")},
		{Value: []byte("\x01\xfe")},
		{Value: []byte(strings.Repeat("long", 50<<10))},
	}
	p, err := o.node.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = p.ProduceTo(t.Context(), "t", 0, records...)
	require.NoError(t, err)

	var values string
	for _, r := range records {
		values += string(r.Value) + "\n"
	}

	// An older command does not ask for packed records.
	_, lines := o.do(t, "GET", "/topics/t/records", "")
	lines, found := strings.CutSuffix(lines, `{"next":5}`+"\n")
	require.True(t, found)

	var older atomic.Bool
	var packed atomic.Int64
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if older.Load() {
			r.Header.Set("Prefer", api.PreferEffect)
		}
		o.handler.ServeHTTP(w, r)
		if w.Header().Get("Content-Type") == api.PackedType {
			packed.Add(1)
		}
	}))
	defer node.Close()

	for i, isOlder := range []bool{true, false} {
		older.Store(isOlder)
		for j, format := range []struct{ flag, want string }{{"", values}, {" -json", lines}} {
			group := fmt.Sprintf("group consume -n 5 -group g%d%d", i, j)
			for _, command := range []string{"consume -partition 0", "scan", group} {
				got := mustRun(t, "", words(command+format.flag+" -topic t -http "+node.URL)...)
				require.True(t, got == format.want, "%s%s, older node %v: %.300q", command, format.flag, isOlder, got)
			}
		}
	}

	node.Close() // waits for the handlers
	require.EqualValues(t, 6, packed.Load())
}

func TestCommandsPrintNothingTwiceAfterABrokenResponse(t *testing.T) {
	t.Parallel()
	record := func(offset int64) []byte {
		return api.RawRecord{Offset: offset, Value: []byte(fmt.Sprint("value-", offset))}.AppendPacked(nil)
	}

	for _, command := range []string{"consume -partition 0", "scan -cursor c"} {
		var broken atomic.Bool
		node, _ := fake(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("from") != "1" {
				w.Write(record(0))
			}
			if !broken.Swap(true) {
				w.Write(record(1)[:12])
				return
			}
			w.Write(append(record(1), `{"next":2}`+"\n"...))
		})
		require.Equal(t, "value-0\nvalue-1\n", mustRun(t, "", words(command+" -topic t -http "+node)...), command)
	}
}

// The counts of allocations are those of the whole process, so these tests do not run in parallel.

func TestCommandsAllocateAndWriteLittleForEachRecord(t *testing.T) {
	longtest.SkipSlow(t)
	const records = 100_000
	o, _ := withBacklog(t, records)

	for _, command := range []string{"consume", "scan", "group consume -n 100000 -group g%d"} {
		var runs, writes int
		out := writerFunc(func(p []byte) (int, error) {
			writes++
			return len(p), nil
		})

		allocations := testing.AllocsPerRun(1, func() {
			runs++
			line := strings.Replace(command, "%d", fmt.Sprint(runs), 1) + " -topic t -http " + o.url
			require.Zero(t, run(t.Context(), words(line), testConsole(nil, out, io.Discard)))
		})
		require.Less(t, allocations, float64(records), command)
		require.Less(t, writes/runs, records/100, command)
	}
}

func TestTheCostOfReadingAPartitionDoesNotGrowWithTheOthers(t *testing.T) {
	longtest.SkipSlow(t)
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	read := func() {
		w := httptest.NewRecorder()
		o.handler.ServeHTTP(w, httptest.NewRequest("GET", o.url+"/topics/t/records", nil))
		require.Equal(t, http.StatusOK, w.Code)
	}

	alone := testing.AllocsPerRun(50, read)
	o.out("create -topic others -partitions 200")
	o.out("offsets -topic others") // waits for their elections
	require.Less(t, testing.AllocsPerRun(50, read), alone+100)
}

func TestCommandsThatPrintRecordsNameAWrongPrefix(t *testing.T) {
	// An application often serves its front page for every path that it does not know.
	for _, page := range []string{"<html>shop</html>", "<html>\nshop\n</html>\n"} {
		var requests atomic.Int64
		shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			requests.Add(1)
			_, _ = io.WriteString(w, page)
		}))
		defer shop.Close()

		for _, command := range []string{"scan", "consume"} {
			requests.Store(0)
			code, _, errs := runHere(t.Context(), nil, command, "-topic", "orders", "-http", shop.URL+"/wrong", "-timeout", "2s")
			require.NotZero(t, code)
			require.Contains(t, errs, "check the prefix in -http", "%s of %q", command, page)
			require.LessOrEqual(t, requests.Load(), int64(2), "one for the offsets, and no second attempt at the records")
		}
	}
}
