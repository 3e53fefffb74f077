//go:build integration

package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/admin/internal/client"
)

func at(partition uint32, offset stele.Offset) api.Result {
	return api.Result{At: stele.Position{Partition: partition, Offset: offset}}
}

func failed(o stele.Outcome, text string) api.Result {
	return api.Result{Err: &requestError{500, o, text}}
}

// What a client reads of an answer is what the node wrote.
func TestResults(t *testing.T) {
	results := []api.Result{
		at(0, 5), at(0, 6), at(1, 7), at(1, 9), at(0, 10),
		failed(stele.OutcomeUnknown, "two\nlines"), failed(stele.OutcomeRetry, "x"), failed(stele.OutcomeRetry, "x"),
		failed(stele.OutcomeRefused, "x"), at(3, 0),
	}
	text := string(encodeResults(results))
	require.Equal(t, "ok 2 0 5\nok 1 1 7\nok 1 1 9\nok 1 0 10\nunknown 1 two; lines\nretry 2 x\nrefused 1 x\nok 1 3 0\nend 10\n", text)
	read, err := client.DecodeResults(strings.NewReader(text), len(results))
	require.NoError(t, err)
	for i, r := range results {
		require.Equal(t, r.At, read[i].At)
		if r.Err != nil {
			require.Equal(t, outcomeOf(r.Err), client.RemoteOutcome(read[i].Err))
		}
	}
}

func TestLinesOf(t *testing.T) {
	for _, c := range []struct {
		body, separator string
		want            string
	}{
		{"", "", ""},
		{"\n", "", "<nil>="},
		{"a\n\nb\r\n\x00\xff", "", "<nil>=a <nil>= <nil>=b\r <nil>=\x00\xff"},
		{"k:v:w\n:v\nk:\nnone\n", ":", "k=v:w =v k= <nil>=none"},
	} {
		var got []string
		for _, r := range linesOf([]byte(c.body), c.separator) {
			key := string(r.Key)
			if r.Key == nil {
				key = "<nil>"
			}
			require.NotNil(t, r.Value, "an empty line is empty, not null")
			got = append(got, fmt.Sprintf("%s=%s", key, r.Value))
		}
		require.Equal(t, c.want, strings.Join(got, " "))
	}
}
