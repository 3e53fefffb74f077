package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// Scripts take words and lines by their number, and a last column with spaces as the rest of the line.
func TestQueuesPrintReleasedColumnsInTheirPlaces(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic hooks -partitions 1")
	o.out("create -topic failed -partitions 1")
	o.out("queue create -topic hooks -name send -dead-letter failed")
	o.produce("hooks", 0, 1)
	o.settle("hooks", "send", 1, (*stele.Queue).Reject)
	require.Eventually(t, func() bool { return o.queue("hooks", "send").DeadLettered == 1 }, time.Minute, 10*time.Millisecond)

	require.Regexp(t, `^OFFSET +STATE +ATTEMPTS +ERROR +KEY +VALUE\n0 +rejected +1 +- +- +\S+\n$`, o.out("queue dead-letters -topic hooks -name send"))
	require.Regexp(t, `^OFFSET +STATE +ATTEMPTS +FAILED +ERROR +KEY +VALUE\n0 +rejected +1 +2\S+Z +- +- +\S+\n$`, o.out("queue dead-letters -topic hooks -name send -times"))

	var names []string
	for line := range strings.Lines(o.out("queue describe -topic hooks -name send")) {
		names = append(names, strings.Fields(line)[0])
	}
	const released = "name depth leased delayed failed oldest-age acked dead-lettered removed canceled paused " +
		"visibility dead-letter max-attempts retry-delay max-retry-delay handler-timeout delete-finished"
	require.Equal(t, released+" waiting-letters", strings.Join(names, " "))
}
