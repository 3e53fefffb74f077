//go:build integration && unix

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A pipelineHistory has orders 0 to 2 in partition 0. The first is poison.
type pipelineHistory struct {
	told     answer
	logs     map[string][]number
	waited   time.Duration
	consumed []int64
	leased   []number
	offset   int64
	then     func(*pipelineLedger)
}

func (h *pipelineHistory) verdict() string {
	l, sent := newPipelineLedger(copyTopics...), time.Now()
	l.answered(l.issue(0, 3, sent), h.told)
	for topic, log := range h.logs {
		for i, n := range log {
			l.read(topic, placeAt(0, int64(i)), n, sent.Add(h.waited))
		}
	}
	for _, offset := range h.consumed {
		l.delivered(placeAt(0, offset), number(offset), 0)
	}
	l.described(placeAt(0, h.offset))
	for _, n := range h.leased {
		l.leased(n, 1, l.now())
	}
	l.settled(h.leased)
	h.then(l)
	l.compare()
	l.checkIngress()
	if err := l.Err(); err != nil {
		return err.Error() + "\n" + l.incomplete()
	}
	return l.incomplete()
}

func TestPipelineLedger(t *testing.T) {
	type history = pipelineHistory
	log := func(topic string, orders ...number) func(*history) {
		return func(h *history) { h.logs[topic] = orders }
	}
	then := func(f func(*pipelineLedger)) func(*history) { return func(h *history) { h.then = f } }
	for want, change := range map[string]func(*history){
		"^$":                          func(*history) {},
		"order 2 was accepted .*lost": log(ordersTopic, 0, 1),
		"order 1 is repeated":         log(ordersTopic, 0, 1, 1, 2),
		"follows its order 2":         log(ordersTopic, 0, 2, 1),
		"never sent":                  log(ordersTopic, 0, 1, 2, 3),
		"refused and read":            func(h *history) { h.told = rejected },
		"of one call":                 func(h *history) { h.told, h.logs[ordersTopic] = nothing, []number{0, 1} },
		"invoices: order 2 at":        log(invoicesTopic, 0, 2),
		"4 records of shipments":      log(shipmentsTopic, 0, 1, 2, 2),
		"2 records of reminders":      log(remindersTopic, 0, 1),
		"arrived after":               func(h *history) { h.waited /= 2 },
		"2 dead letters":              log(failedTopic, 0, 0),
		"group did not deliver":       func(h *history) { h.consumed = []int64{0, 2} },
		"is 2, want 3":                func(h *history) { h.offset = 2 },
		"queue did not deliver":       func(h *history) { h.leased = h.leased[:2] },
		"offset fell":                 then(func(l *pipelineLedger) { l.described(placeAt(0, 2)) }),
		"after offset 3 was":          then(func(l *pipelineLedger) { l.delivered(placeAt(0, 2), 2, 3) }),
		"after it was settled":        then(func(l *pipelineLedger) { l.leased(1, 2, l.now()) }),
		"twice as attempt 1":          then(func(l *pipelineLedger) { l.leased(1, 1, 0) }),
		"under two leases":            then(func(l *pipelineLedger) { l.settled([]number{1}) }),
		"where order 1 was read":      then(func(l *pipelineLedger) { l.read(ordersTopic, placeAt(0, 1), 2, time.Time{}) }),
	} {
		all := []number{0, 1, 2}
		h := history{
			told: acked, waited: reminderDelay, consumed: []int64{0, 1, 1, 2}, leased: all, offset: 3, then: func(*pipelineLedger) {},
			logs: map[string][]number{ordersTopic: all, invoicesTopic: all, shipmentsTopic: all, remindersTopic: all, failedTopic: {0}},
		}
		change(&h)
		require.Regexp(t, want, h.verdict())
	}
}

func TestPriceLedger(t *testing.T) {
	l := newPriceLedger()
	records := []recordLine{{Key: "a", Value: "1"}, {Offset: 1, Key: "b"}, {Offset: 2, Key: "a", Value: "2"}}
	for _, r := range records {
		require.NoError(t, l.acknowledge(r.Offset, price{r.Key, r.Value}))
	}
	require.ErrorContains(t, l.acknowledge(2, price{"c", "3"}), "after a record at 2")
	require.NoError(t, l.check(records, 2))
	require.NoError(t, l.check(records[1:], 3))
	require.ErrorContains(t, l.check(records, 3), "after compaction")
	require.ErrorContains(t, l.check(records[:2], 0), "key a lost")
	require.ErrorContains(t, l.check(records[2:], 0), "key b lost")

	records = append(records, recordLine{Offset: 3, Key: "b", Value: "4"})
	require.ErrorContains(t, l.check(records, 0), "not written")
	l.unknown[price{"b", "4"}] = true
	require.NoError(t, l.check(records, 0))
}
