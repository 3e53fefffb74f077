package admin_test

import (
	"encoding/json"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/admin/internal/server"
)

func TestConsumeShowsEachRedrivenJobOnce(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		q := h.QueueWithLetters("t")
		h.Write("t", 0, feature.Words("a")...)
		h.Redrive(q, 1)
		h.Write("t", 0, feature.Words("b")...)
		h.Redrive(q, 2)
		require.Equal(h, "a a b a b", h.RawText("t"))

		for query, want := range map[string]string{
			"":           `^{.*"a"}\n{.*"b"}\n{"next":5}\n$`,
			"n=2":        `^{.*"a"}\n{.*"b"}\n{"next":3}\n$`,
			"from=1&n=1": `^{.*"offset":1,.*"a".*}\n{"next":2}\n$`,
			"from=1":     `^{.*"offset":1,.*}\n{.*"offset":2,.*}\n{"next":5}\n$`,
			"from=2":     `^{.*"offset":2,.*}\n{.*"offset":3,.*"a".*}\n{"next":5}\n$`,
			"from=-2":    `^{.*"offset":3,.*}\n{.*"offset":4,.*}\n{"next":5}\n$`,
		} {
			_, body := h.do("GET /topics/t/records?"+query, bearer)
			require.Regexp(h, want, body, query)
		}
	})
}

func TestConsumeShowsARedrivenJobWhoseOriginalIsGone(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		q := h.QueueWithLetters("t")
		h.Write("t", 0, feature.Words("a b")...)
		h.Redrive(q, 2)

		// The queue holds a job's record until it has learned that the letter has arrived.
		h.Until("the original is deleted", func() bool {
			return h.Node(0).DeleteRecords(h.Ctx, stele.TopicPartition{Topic: "t"}, 1) == nil
		})

		_, body := h.do("GET /topics/t/records", bearer)
		require.Regexp(h, `^{.*"offset":1,.*"b"}\n{.*"offset":2,.*"a".*}\n{"next":4}\n$`, body)
	})
}

// Compaction keeps the redriven job in place of its original.
func TestConsumeSendsTheRedrivenJobOfACompactedTopic(t *testing.T) {
	withHost(t, func(h *host) {
		h.Create("t", stele.TopicConfig{})
		q := h.QueueWithLetters("t")
		h.Write("t", 0, feature.Keyed("a")...)
		h.Redrive(q, 1)
		require.NoError(h, h.Node(0).DeleteQueue(h.Ctx, "t", "q"))
		h.succeeds("PATCH /topics/t/settings?compact=true")
		h.succeeds("POST /topics/t/compact")

		_, body := h.do("GET /topics/t/records", bearer)
		require.Regexp(h, `^{.*"offset":1,.*"value":"a".*}\n{"next":2}\n$`, body)
	})
}

func TestARedriveSaysThatOnlyItsQueueGetsTheJobs(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		e := h.dryRun("POST /topics/emails/queues/archiver/redrive", "the other queues and the consumer groups of emails do not get them\n")
		require.NotContains(h, e.Text("stele"), "Kafka")
	})
}

// A generated client drops the fields that its schema lacks.
func TestOpenAPIHasTheFieldsOfAllLinesOfAStream(t *testing.T) {
	type schema struct {
		Ref        string `json:"$ref"`
		Properties map[string]json.RawMessage
	}
	var description struct {
		Paths map[string]map[string]struct {
			Responses map[string]struct {
				Content map[string]struct{ Schema schema }
			}
		}
		Components struct{ Schemas map[string]schema }
	}
	require.NoError(t, json.Unmarshal(server.OpenAPI(), &description))

	for route, fields := range map[string]string{
		"get /topics/{topic}/records":   "offset value next error outcome code",
		"get /quarantine/{dir}/records": "offset value next error outcome code",
		"post /groups/{group}/records":  "offset value batch error outcome code",
	} {
		method, pattern, _ := strings.Cut(route, " ")
		line := description.Paths[pattern][method].Responses["200"].Content["application/x-ndjson"].Schema
		for field := range strings.FieldsSeq(fields) {
			require.Contains(t, description.Components.Schemas[path.Base(line.Ref)].Properties, field, route)
		}
	}
}

func TestMovingBackSaysThatHandlersSkipWhatTheyHandled(t *testing.T) {
	withHost(t, func(h *host) {
		h.populate()
		const note = "give Store.Once a new step name, or use a new store"
		h.dryRun("POST /groups/totals/seek?topic=orders&to=start", note)
		h.dryRun("POST /groups/totals/reset?topic=orders&to=start", note)
		h.dryRun("POST /topics/emails/queues/archiver/replay?from=start", note)

		// Nothing is delivered again.
		for _, request := range []string{"POST /groups/totals/seek?topic=orders&to=end", "POST /topics/emails/queues/sender/replay?from=end"} {
			require.NotContains(h, new(h.dryRun(request)).Text("stele"), note)
		}
	})

	for _, o := range server.Operations() {
		if o.Command == "group seek" || o.Command == "group reset" || o.Command == "queue replay" {
			require.Contains(t, o.About, "new step name", o.Command)
		}
	}
}
