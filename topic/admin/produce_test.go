package admin_test

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A produceFailure is the response to a request whose lines were not all stored.
type produceFailure struct {
	Status                        int
	Error, Outcome, Code, Results string
}

func (h *host) failToProduce(request string) (f produceFailure) {
	h.Helper()
	status, body := h.do("POST /topics/"+request, bearer)
	require.GreaterOrEqual(h, status, 400, body)
	require.NoError(h, json.Unmarshal([]byte(body), &f), body)
	f.Status = status
	return f
}

func TestProduceSucceedsOnlyIfEveryLineIsStored(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{Partitions: 1})
		status, body := h.do("POST /topics/t/records a\nb\n", bearer)
		require.Equal(h, 200, status)
		require.Equal(h, "ok 2 0 0\nend 2\n", body)

		for _, query := range []string{"", "?partition=0", "?key-separator=:", "?acks=none"} {
			f := h.failToProduce("misspelled/records" + query + " k:a\nk:b\n")
			require.Equal(h, []any{404, "refused", "topic_not_found"}, []any{f.Status, f.Outcome, f.Code}, query)
		}

		f := h.failToProduce("t/records c\n" + strings.Repeat("x", api.MaxRecord+1) + "\nd\n")
		require.Equal(h, []any{500, "unknown"}, []any{f.Status, f.Outcome})
		require.Contains(h, f.Error, "1 of 3 lines were stored")
		require.Regexp(h, "^ok 1 0 2\nrefused 1 .*too large.*\nretry 1 .*\nend 3\n$", f.Results)
		require.Equal(h, "a b c", h.Text("t"))
	})
}

// A proxy repeats a request after 503.
func TestProduceRespondsWith503OnlyIfNothingIsStored(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		h.Create("t", stele.TopicConfig{Partitions: 3, Replicas: 1})
		const everyPartition = "t/records?timeout=1s&key-separator=: a:\nb:\nc:\nd:\ne:\nf:\ng:\nh:\n"
		h.Create("replicated", stele.TopicConfig{Partitions: 1})
		status, body := h.do("POST /topics/"+everyPartition, bearer)
		require.Equal(h, 200, status, body)

		h.Kill(1)
		virtual.Sleep(5 * time.Second)
		f := h.failToProduce(everyPartition)
		require.Equal(h, 500, f.Status)
		require.Contains(h, f.Results, "ok ")

		h.Kill(2)
		virtual.Sleep(5 * time.Second)
		f = h.failToProduce("replicated/records?timeout=1s a\n")
		require.Equal(h, []any{503, "retry"}, []any{f.Status, f.Outcome})

		h.Restart(1) // or the handler could not close without an error
		h.Restart(2)
		h.WaitReady()
	})
}

func TestARequestThatEndsWithdrawsItsKeyedLines(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		h.Create("t", stele.TopicConfig{Partitions: 1})
		h.do("POST /topics/t/records first", bearer)
		h.Kill(1)
		h.Kill(2)
		virtual.Sleep(5 * time.Second)

		lasting := h.Ctx
		request, hangUp := context.WithCancel(lasting)
		time.AfterFunc(time.Second, hangUp)
		began := time.Now()
		h.Ctx = request
		h.do("POST /topics/t/records?timeout=5m&key-separator=: k:a\nk:b\n", bearer)
		h.Ctx = lasting
		require.Equal(h, time.Second, time.Since(began))

		h.Restart(1)
		h.Restart(2)
		h.WaitReady()
		h.do("POST /topics/t/records last", bearer)
		require.Equal(h, "first last", h.Text("t"))
	})
}
