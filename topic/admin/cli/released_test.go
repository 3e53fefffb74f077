//go:build integration

package cli

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// Scripts take words by their number, and a last column with spaces as the rest of the line.
func TestQueuesPrintColumnsAndLinesInOrder(t *testing.T) {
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
	const lines = "name depth leased delayed failed oldest-age acked dead-lettered removed canceled paused waiting-letters " +
		"visibility dead-letter max-attempts retry-delay max-retry-delay handler-timeout delete-finished retries-for " +
		"dead-letter-canceled tenant-header priority-header order-by-key concurrency tenant-concurrency rate tenant-rate"
	require.Equal(t, lines, strings.Join(names, " "))
}

func TestTheNodeRefusesMalformedFlagsOfReleasedQueueActions(t *testing.T) {
	t.Parallel()
	o := newOperator(t)
	o.out("create -topic t -partitions 1")
	o.out("queue create -topic t -name q -visibility 1d -delete-finished")
	for command, why := range map[string]string{
		"create -name new -visibility soon":              "visibility",
		"create -name new -max-attempts many":            "max-attempts",
		"create -name new -from yesterday":               "from",
		"create -name new -visibility 1s -visibility 2s": "2 times",
		"replay -name q -from yesterday":                 "from",
		"replay -name q -max-attempts=x":                 "max-attempts",
		"delete -name q -visibility soon":                "visibility",
	} {
		o.fails("queue "+command+" -topic t", why)
	}
	require.True(t, o.queue("t", "q").Config.DeleteFinished)
	for _, command := range []string{"queue delete -topic t", "queue delete -topic t -name q -nonsense 1"} {
		code, _, errs := o.run(nil, command)
		require.Equal(t, 2, code, errs)
	}
}
