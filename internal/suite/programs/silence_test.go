//go:build integration

package programs

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele"
)

// listedWithin is how long work may stand still without a problem. It exceeds the five minutes of jobs_waiting and
// two surveys.
const listedWithin = 7 * time.Minute

// takerNeeds has the topics whose values the application handles, with the other topics that this needs.
var takerNeeds = map[string][]string{
	"tasks":     nil,
	"events":    {"+coord"},
	"purchases": {"+coord", "invoices"},
}

// A dueValue is an entry in the ledger of work: a value that was acknowledged.
type dueValue struct {
	value string
	at    stele.TopicPartition
	since time.Time
}

// overdue returns the values that no handler has been given for long.
func (a *application) overdue() []dueValue {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(a.due), func(v dueValue) bool {
		_, taken := takerNeeds[v.at.Topic]
		return !taken || a.attempts[v.value] > 0 || time.Since(v.since) < listedWithin
	})
}

// checkListed is the converse of the probes: where the ledger shows no progress, promised or not, every healthy
// node must list a problem that explains it.
func (o *outage) checkListed() {
	stalled := map[stele.TopicPartition]string{} // what waits
	for _, v := range o.app.overdue() {
		if !o.app.stuck(v.at) { // a handler that hangs is merely slow for its first hour
			stalled[v.at] = v.value
		}
	}

	placement := o.look().partitions
	isDown := func(i int) bool { return slices.Contains(o.faults.down, i) }
	for _, i := range o.faults.all(o.faults.healthy) {
		all, err := o.c.Node(i).Problems(context.Background())

		// If only a node that is cut off has tried to write, the problem of that node is the explanation.
		listedAsDown := func(writer int) bool {
			return writer != clientIndex && slices.ContainsFunc(all, func(p stele.Problem) bool {
				return p.Code == "node_down" && p.Subject.Node == o.c.Config(writer).Name
			})
		}
		stalled := maps.Clone(stalled)
		for _, tp := range o.app.unwritable(listedAsDown) {
			stalled[tp] = "a write"
		}

		for tp, what := range stalled {
			voters := placement[tp].voters
			live := slices.DeleteFunc(slices.Clone(voters), isDown)
			majorityDead := len(voters) > 0 && len(live) <= len(voters)/2

			o.promised["listed"]++
			if !slices.ContainsFunc(all, func(p stele.Problem) bool { return explains(p, tp.Topic, majorityDead) }) {
				o.fail("listed", "%s has waited in %v for %v, but node %d lists only %+v (%v)", what, tp, listedWithin, i, all, err)
			}
		}
	}
}

// explains reports whether p can stop the work on a topic. An outage always has a problem, so those that a cluster
// is meant to ride out, such as one node that is down, do not count.
func explains(p stele.Problem, topic string, majorityDead bool) bool {
	if majorityDead { // the cause is known, so another fault of the same outage must not stand in for it
		return p.Code == "partitions_offline" && p.Subject.Topic == topic
	}

	switch p.Code {
	case "no_ready_node", "node_not_ready", "disk_full", "node_degraded":
		return true
	case "partitions_under_replicated", "partitions_lagging", "dead_letters_waiting":
		return false
	}
	return p.Subject.Topic == topic || slices.Contains(takerNeeds[topic], p.Subject.Topic)
}

// A failedWrite is an entry in the ledger: a node could not write to a partition.
type failedWrite struct {
	node int
	at   time.Time
}

// noteWrite enters the result of a write in the ledger.
func (a *application) noteWrite(node int, tp stele.TopicPartition, value string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		a.failedWrites[tp] = append(a.failedWrites[tp], failedWrite{node, time.Now()})
		return
	}
	delete(a.failedWrites, tp)
	a.due = append(a.due, dueValue{value, tp, time.Now()})
}

// unwritable returns the partitions in which all writes have failed for long, apart from those of excused nodes.
func (a *application) unwritable(excused func(node int) bool) (all []stele.TopicPartition) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for tp, writes := range a.failedWrites {
		writes = slices.DeleteFunc(slices.Clone(writes), func(w failedWrite) bool { return excused(w.node) })
		if len(writes) > 0 && writes[len(writes)-1].at.Sub(writes[0].at) >= listedWithin {
			all = append(all, tp)
		}
	}
	return all
}
