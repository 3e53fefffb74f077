//go:build integration

package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/admin"
)

// withBacklog returns an operator whose topic t has n records, and their lines.
func withBacklog(t *testing.T, n int) (operator, string) {
	var lines strings.Builder
	for i := range n {
		fmt.Fprintln(&lines, i)
	}
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	mustRun(t, lines.String(), "produce", "-topic", "t", "-http", o.url)
	return o, lines.String()
}

// committed returns how many records of t the group g has committed, once it has no members.
func (o operator) committed() (n int) {
	o.Helper()
	require.Eventually(o, func() bool {
		g, err := o.node.DescribeGroup(o.Context(), "g")
		if err != nil || len(g.Members) > 0 {
			return false
		}
		n = int(max(g.Partitions[0].Offset, 0))
		return true
	}, 30*time.Second, 10*time.Millisecond)
	return n
}

// A failingOutput takes some lines, and then calls last and fails.
type failingOutput struct {
	lines int
	last  func()
}

func (w *failingOutput) Write(p []byte) (n int, _ error) {
	for line := range bytes.Lines(p) {
		if w.lines == 0 {
			w.last()
			return n, io.ErrClosedPipe
		}
		w.lines--
		n += len(line)
	}
	return n, nil
}

func TestGroupConsumeCommitsOnlyWhatItHasWritten(t *testing.T) {
	for _, ending := range []string{"interrupt", "closed pipe"} {
		t.Run(ending, func(t *testing.T) {
			t.Parallel()
			o, _ := withBacklog(t, 5000)
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()

			const written = 1680
			out := &failingOutput{lines: written, last: func() {
				time.Sleep(200 * time.Millisecond) // the pipe is slow, so a node that does not wait gets ahead
				if ending == "interrupt" {
					interrupt()
				}
			}}
			code := run(ctx, words("group consume -group g -topic t -http "+o.url), testConsole(nil, out, io.Discard))
			require.Equal(t, 1, code)

			committed := o.committed()
			require.LessOrEqual(t, committed, written)
			require.GreaterOrEqual(t, committed, written-1000, "only the last batch may be repeated")
		})
	}
}

func TestGroupConsumeWithALimitRepeatsNothing(t *testing.T) {
	t.Parallel()
	o, lines := withBacklog(t, 2500)

	first := o.out("group consume -group g -topic t -n 1200")
	require.Equal(t, 1200, o.committed())
	require.Equal(t, lines, first+o.out("group consume -group g -topic t -n 1300"))
	require.Equal(t, 2500, o.committed())
}

func TestGroupConsumeBehindALoadBalancer(t *testing.T) {
	t.Parallel()
	o, lines := withBacklog(t, 2501)
	other, err := admin.New(o.node, admin.Config{Insecure: true})
	require.NoError(t, err)
	defer other.Close(t.Context())

	var confirmations atomic.Int64
	var neverRight atomic.Bool
	balancer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/confirm") && (confirmations.Add(1)%3 != 0 || neverRight.Load()) {
			other.ServeHTTP(w, r)
		} else {
			o.handler.ServeHTTP(w, r)
		}
	}))
	defer balancer.Close()
	consume := "group consume -group g -topic t -http " + balancer.URL

	require.Equal(t, strings.TrimSuffix(lines, "2500\n"), mustRun(t, "", words(consume+" -n 2500")...))

	neverRight.Store(true)
	code, _, errs := runHere(t.Context(), nil, words(consume+" -timeout 1s")...)
	require.Equal(t, 1, code)
	require.Contains(t, errs, "bypass the load balancer")
	require.Equal(t, 2500, o.committed())
}

func TestGroupConsumeEndsWithItsNode(t *testing.T) {
	t.Parallel()
	o, _ := withBacklog(t, 1)
	out := writerFunc(func(p []byte) (int, error) { return len(p), o.handler.Close(t.Context()) })

	var errs strings.Builder
	code := run(t.Context(), words("group consume -group g -topic t -timeout 1h -http "+o.url), testConsole(nil, out, &errs))
	require.Equal(t, 1, code)
	require.Equal(t, "cluster group: the node is stopping\n", errs.String())
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestQueueReceiveFailsIfItCannotPrint(t *testing.T) {
	t.Parallel()
	o, _ := withBacklog(t, 1)
	o.out("queue create -topic t -name q -from start")

	var errs strings.Builder
	code := run(t.Context(), words("queue receive -topic t -name q -wait 5s -http "+o.url), testConsole(nil, &failingOutput{last: func() {}}, &errs))
	require.Equal(t, 1, code)
	require.Contains(t, errs.String(), "the jobs stay leased")
	require.Zero(t, o.queue("t", "q").Acked)
}
