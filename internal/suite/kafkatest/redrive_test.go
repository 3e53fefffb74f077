package kafkatest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestAGroupGetsNoRecordAgainWhenAQueueRedrivesIt(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("jobs", stele.TopicConfig{})
	f := feature.On(t, c.Node(0))
	q := f.QueueWithLetters("jobs")

	// Clients fetch about 1 MB at a time, so some responses have nothing but the gap.
	for _, word := range strings.Fields("a b c") {
		c.produce("jobs", feature.Padded(word, 600<<10))
	}
	f.Redrive(q, 3)
	c.produce("jobs", feature.Words("d")...)

	for i, client := range clients {
		t.Run(client.name, func(t *testing.T) {
			if i > 0 {
				longtest.Skip(t)
			}
			require.Equal(t, strings.Fields("a b c d"), c.consume(t, client, "jobs", 4))
		})
	}
}
