//go:build integration && unix

package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// TestARoundIsTheSameAgain by its seed and number.
func TestARoundIsTheSameAgain(t *testing.T) {
	kinds := map[string]bool{}
	for n := range 300 {
		one, two := planRound(7, n, 3, true), planRound(7, n, 3, true)
		require.Equal(t, one.String(), two.String())
		kinds[one.fault.name] = true
		require.False(t, planRound(7, n, 3, false).fault.network)
	}
	require.Len(t, kinds, len(allFaults()))
}

// TestWhatClientsWereTold: sentences that differ in numbers and nodes are one.
func TestWhatClientsWereTold(t *testing.T) {
	l := newLedger(1)
	l.failed(-1, &failure{typed, "a", "retry", "partition 3 has no leader in view of b"}, 2)
	l.failed(-1, &failure{kind: lost, node: "a", sentence: "EOF"}, 3)
	l.failed(-1, &failure{typed, "a", "retry", "partition 14 has no leader in view of c"}, 2)
	l.failed(-1, &failure{kind: lost, node: "a", sentence: "EOF"}, 0)
	require.Equal(t, []string{
		"      4  a producer: retry: partition # has no leader in view of #", "      3  a producer: lost: EOF", "      1  a reader: lost: EOF",
	}, l.sentences())
	require.EqualValues(t, 2, l.sums().Lost)
	require.NoError(t, l.Err())

	l.failed(0, &failure{typed, "a", "refused", "too large"}, 1)
	require.EqualError(t, l.Err(), "1 records were refused: too large")
}

// TestWhatClientsMayBeTold while people do things in good order: errors to repeat; and
// nothing from the node that they stop, or that is out.
func TestWhatClientsMayBeTold(t *testing.T) {
	eof := &failure{kind: lost, node: "b", sentence: "EOF"}
	late := &failure{kind: silent, node: "b", sentence: "deadline"}
	unknown := &failure{typed, "b", "unknown", "it ended in between"}
	nothing, stopsB, stopsA, crash := phase{"nothing", true, nil}, phase{"stop b", true, []string{"b"}}, phase{"stop a", true, []string{"a"}}, phase{name: "kill"}
	for _, c := range []struct {
		name   string
		f      *failure
		phases []phase // from that of the request to that of the answer
		want   string  // "": it may be
	}{
		{"to repeat", &failure{typed, "b", "retry", "stopping"}, []phase{nothing}, ""},
		{"lost by who stops", eof, []phase{stopsB}, ""},
		{"lost by who stopped when it was asked", eof, []phase{stopsB, stopsA}, ""},
		{"lost by who stops when it answers", eof, []phase{nothing, stopsB}, ""},
		{"lost in a crash", eof, []phase{crash}, ""},
		{"asked in a crash", late, []phase{crash, nothing}, ""},
		{"answered in a crash", unknown, []phase{nothing, crash}, ""},

		{"lost by another one", eof, []phase{stopsA}, "stop a: a producer was told by b: lost: EOF"},
		{"lost by nobody's doing", eof, []phase{nothing}, "nothing: a producer was told by b: lost: EOF"},
		{"no answer, of who stops", late, []phase{stopsB}, "stop b: a producer was told by b: silent: deadline"},
		{"in doubt, of who stops", unknown, []phase{stopsB}, "stop b: a producer was told by b: unknown: it ended in between"},
		{"nonsense, of who stops", &failure{kind: garbled, node: "b", sentence: "502"}, []phase{stopsB}, "stop b: a producer was told by b: garbled: 502"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := newLedger(1)
			l.begin(crash)
			l.begin(c.phases[0])
			since := l.now()
			for _, p := range c.phases[1:] {
				l.begin(p)
			}
			l.failed(since, c.f, 1)
			if c.want == "" {
				require.NoError(t, l.Err())
				return
			}
			require.EqualError(t, l.Err(), c.want+": want an error with the outcome retry")
		})
	}
	l := newLedger(1)
	l.begin(nothing)
	l.out("b")
	l.failed(0, eof, 0)
	l.failed(0, late, 0)
	require.EqualError(t, l.Err(), "nothing: a reader was told by b: silent: deadline: want an error with the outcome retry")
}

// TestAnswersAreTold for what they are.
func TestAnswersAreTold(t *testing.T) {
	require.Equal(t, &failure{typed, "a", "retry", "stopping; soon"}, told("a", "503 Service Unavailable", []byte(`{"outcome":"retry","error":"stopping; soon"}`)))
	require.Equal(t, garbled, told("a", "502 Bad Gateway", []byte(`<html>`)).kind)
	require.Equal(t, garbled, told("a", "500 Internal Server Error", []byte(`{"error":"no outcome"}`)).kind)

	// A server that hangs up, one that nobody is at, and one that says nothing.
	hangs := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	release := make(chan struct{})
	waits := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-release }))
	defer hangs.Close()
	defer waits.Close()
	defer close(release)
	w := &load{http: &http.Client{}}
	defer w.http.CloseIdleConnections()
	for _, c := range []struct {
		url     string
		kind    answerKind
		nothing bool
	}{{hangs.URL, lost, false}, {"http://127.0.0.1:1", lost, true}, {waits.URL, silent, false}} {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		if c.kind == silent {
			cancel() // its patience is over
			ctx, cancel = context.WithTimeout(t.Context(), 10*time.Millisecond)
		}
		_, nothing, f := w.post(ctx, "a", c.url, nil)
		cancel()
		require.Equal(t, c.kind, f.kind, f)
		require.Equal(t, c.nothing, nothing)
	}
}
