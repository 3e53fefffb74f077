//go:build unix

package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

const pipelineName = "pipeline"

// pipelineBound limits each wait of the story. It only turns a hang into a failure.
const pipelineBound = 2 * serveBound

// leastOrderRate is the orders per second that must be accepted during a step with a crash. Under a
// light load, a crash finds the pipeline idle and shows nothing.
const leastOrderRate = 300

// A pipelineRun is the pipeline story in progress.
type pipelineRun struct {
	*campaign
	p *pipeline
}

type step struct {
	name string
	do   func(context.Context) error
}

func pipelineStory(ctx context.Context, c *campaign) error {
	p := newPipeline(c.cluster, pipelinePartitions, pace{16, 5 * time.Millisecond}, copyTopics...)
	r := pipelineRun{c, p}
	defer p.wait()
	clients, stop := context.WithCancel(ctx)
	defer stop()

	steps := []step{{"create topics", r.setUp}, {"the pipeline starts", func(ctx context.Context) error {
		p.start(clients, c.seed, p.transform, p.consume, p.work)
		return r.flows(ctx)
	}}}
	for range c.times {
		for _, topic := range []string{ordersTopic, remindersTopic, ""} {
			name := "kill -9 the leader of " + topic + "/0"
			if topic == "" {
				name = "kill -9 the leader of the metadata"
			}
			steps = append(steps, r.crash(name, func(ctx context.Context) error { return r.killLeader(ctx, topic) }))
		}
		for i := range 3 {
			pair := []int{i, (i + 1) % 3}
			steps = append(steps, r.crash("kill -9 "+c.namesOf(pair), func(ctx context.Context) error { return r.killTogether(ctx, pair) }))
		}
		steps = append(steps, r.crash("kill -9 during a rolling restart", r.killWhileRolling))
	}
	killBoth := r.crash("kill -9 the leader and a newcomer", r.killLeaderAndNewcomer)
	steps = append(steps, step{"grow to 5 nodes", r.grow}, killBoth)
	for range c.times { // the first kill came before the newcomers had votes
		steps = append(steps, step{"5 voters", func(ctx context.Context) error { return r.untilCluster(ctx, (*clusterState).settled) }}, killBoth)
	}
	return r.perform(ctx, steps)
}

// crash returns a step that also fails if its load was too light.
func (r pipelineRun) crash(name string, do func(context.Context) error) step {
	return step{name, func(ctx context.Context) error {
		began := time.Now()
		before := r.p.ledger.totals()
		if err := do(ctx); err != nil {
			return err
		}
		after := r.p.ledger.totals()
		rate := float64(after.accepted-before.accepted) / time.Since(began).Seconds()
		fmt.Printf("         %.0f orders a second\n", rate)
		if rate < leastOrderRate {
			return fmt.Errorf("%.0f orders were accepted a second, want at least %d", rate, leastOrderRate)
		}
		return nil
	}}
}

// perform runs the steps, drains the pipeline and prints its totals.
func (r pipelineRun) perform(ctx context.Context, steps []step) error {
	for _, s := range append(steps, step{"drain", r.drain}) {
		if err := r.step(ctx, s.name, s.do); err != nil {
			return err
		}
	}
	t := r.p.ledger.totals()
	fmt.Printf("campaign: %d orders accepted, %d unknown; %d read once from each topic, %d dead-lettered; %d redeliveries; %d compactions\n",
		t.accepted, t.unknown, t.read, t.deadLetters, t.repeats, r.p.passes.Load())
	return nil
}

func (r pipelineRun) setUp(ctx context.Context) error {
	var pending sync.WaitGroup
	do := func(method, path, query string, body any) {
		pending.Go(func() {
			if r.p.request(ctx, 0, method, fmt.Sprintf("%s?timeout=%v%s", path, pipelineBound, query), body, nil) != acked {
				r.p.ledger.Violate("%s %s failed", method, path)
			}
		})
	}
	do(http.MethodPost, "/topics/"+failedTopic, "", map[string]any{"partitions": 1})
	do(http.MethodPost, "/topics/"+pricesTopic, "", map[string]any{"partitions": 1, "compact": true})
	for _, topic := range append([]string{ordersTopic}, r.p.ledger.copies...) {
		do(http.MethodPost, "/topics/"+topic, "", map[string]any{"partitions": r.p.partitions})
	}
	pending.Wait()
	do(http.MethodPut, "/topics/"+ordersTopic+"/attachments/"+remindersTopic, "&delay="+reminderDelay.String(), nil)
	do(http.MethodPost, queuePath, "&visibility=1s&max-attempts=1000&dead-letter="+failedTopic, nil)
	do(http.MethodPost, groupPath+"/reset", "&to=start&topic="+ordersTopic, nil) // creates the group
	pending.Wait()
	return r.until(ctx, func(context.Context) string { return "" })
}

// until polls missing until it returns "". It fails as soon as there is a violation.
func (r pipelineRun) until(ctx context.Context, missing func(context.Context) string) error {
	ctx, cancel := context.WithTimeout(ctx, pipelineBound)
	defer cancel()
	for {
		what := missing(ctx)
		r.p.ledger.compare()
		if err := r.p.ledger.Err(); err != nil {
			return err
		}
		if what == "" {
			return nil
		}
		if err := wait(ctx, pollEvery); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
}

// flows waits until new orders have passed every stage.
func (r pipelineRun) flows(ctx context.Context) error {
	mark := r.p.ledger.issue(0, 0, time.Time{})
	checks := r.p.priceChecks.Load()
	return r.until(ctx, func(context.Context) string {
		if stage := r.p.ledger.stalled(mark, r.p.partitions); stage != "" {
			return "no progress in " + stage
		}
		if r.p.priceChecks.Load() == checks {
			return "no progress in " + pricesTopic
		}
		return ""
	})
}

// A replicaStatus is a replica as its node reports it.
type replicaStatus struct {
	Topic, Leader string
	Partition     int
}

// replicasOn returns the replicas of a node, or none if it does not answer.
func (r pipelineRun) replicasOn(ctx context.Context, node int) []replicaStatus {
	var status struct{ Groups []replicaStatus }
	_ = r.cluster.get(ctx, node, "/status", &status)
	return status.Groups
}

// leader returns the node that leads partition 0 of a topic, or the metadata for "".
func (r pipelineRun) leader(ctx context.Context, topic string) (leader int, err error) {
	err = r.until(ctx, func(ctx context.Context) string {
		for _, leader = range r.cluster.members() {
			for _, g := range r.replicasOn(ctx, leader) {
				if g.Topic == topic && g.Partition == 0 && g.Leader == nodeName(leader) {
					return ""
				}
			}
		}
		return "no leader"
	})
	return leader, err
}

// killLeader checks that the pipeline runs without the leader of a topic.
func (r pipelineRun) killLeader(ctx context.Context, topic string) error {
	leader, err := r.leader(ctx, topic)
	if err != nil {
		return err
	}
	r.cluster.nodes[leader].kill()
	if err := r.flows(ctx); err != nil {
		return err
	}
	return r.startAll(ctx)
}

// killTogether checks that the other nodes accept orders, with or without a quorum,
// and that the pipeline resumes after a restart.
func (r pipelineRun) killTogether(ctx context.Context, victims []int) error {
	for _, i := range victims {
		r.cluster.nodes[i].kill()
	}
	if err := wait(ctx, time.Second); err != nil { // the survivors notice
		return err
	}
	mark := r.p.ledger.issue(0, 0, time.Time{})
	err := r.until(ctx, func(context.Context) string {
		if r.p.ledger.acceptedSince(mark) {
			return ""
		}
		return "no order was accepted"
	})
	if err != nil {
		return err
	}
	if err := r.startAll(ctx); err != nil {
		return err
	}
	return r.flows(ctx)
}

// killWhileRolling restarts each node. While the second is down, the third is killed.
func (r pipelineRun) killWhileRolling(ctx context.Context) error {
	for i := range 3 {
		if err := r.cluster.stop([]int{i}); err != nil {
			return err
		}
		if i == 1 {
			r.cluster.nodes[2].kill()
		}
		if err := r.startAll(ctx); err != nil {
			return err
		}
	}
	return r.flows(ctx)
}

// grow adds two nodes and waits until each holds replicas. More are still moving.
func (r pipelineRun) grow(ctx context.Context) error {
	newcomers := r.cluster.outsiders()
	for _, i := range newcomers {
		if err := r.cluster.nodes[i].start(); err != nil {
			return err
		}
	}
	if err := r.takenIn(ctx, newcomers); err != nil {
		return err
	}
	return r.untilCluster(ctx, func(s *clusterState) bool {
		return !slices.ContainsFunc(s.Members, func(m memberState) bool { return m.Replicas < 2 })
	})
}

func (r pipelineRun) untilCluster(ctx context.Context, want func(*clusterState) bool) error {
	ctx, cancel := context.WithTimeout(ctx, changeBound)
	defer cancel()
	return r.cluster.until(ctx, want)
}

func (r pipelineRun) killLeaderAndNewcomer(ctx context.Context) error {
	leader, err := r.leader(ctx, "")
	if err != nil {
		return err
	}
	newcomer := 3
	if leader == newcomer {
		newcomer = 4
	}
	return r.killTogether(ctx, []int{leader, newcomer})
}

// drain stops the orders once the replicas have moved, and checks the totals.
func (r pipelineRun) drain(ctx context.Context) error {
	if err := r.untilCluster(ctx, (*clusterState).balanced); err != nil {
		return err
	}

	r.p.stopWriters()
	r.p.writers.Wait()
	err := r.until(ctx, func(ctx context.Context) string {
		for _, i := range r.cluster.members() {
			if r.p.request(ctx, i, http.MethodPost, "/ingress/flush", nil, nil) != acked {
				return "the backlog of " + nodeName(i) + " is not delivered"
			}
		}
		return ""
	})
	if err != nil {
		return err
	}

	if err := r.readAgain(ctx, ordersTopic); err != nil {
		return err
	}
	r.p.ledger.checkIngress()

	if err := r.until(ctx, r.incomplete); err != nil {
		return err
	}

	for _, topic := range append([]string{failedTopic}, r.p.ledger.copies...) { // finds surplus records
		if err := r.readAgain(ctx, topic); err != nil {
			return err
		}
	}
	return r.until(ctx, r.incomplete)
}

// readAgain reads a topic from its start to its end.
func (r pipelineRun) readAgain(ctx context.Context, topic string) error {
	node := 2 // begins with a newcomer
	cursor := ""
	atEnd := false
	return r.until(ctx, func(ctx context.Context) string {
		node = r.cluster.after(node)
		if cursor, atEnd = r.p.readPage(ctx, node, topic, cursor); !atEnd {
			return topic + " cannot be read"
		}
		return ""
	})
}

// incomplete adds the queue's own totals to the ledger's check.
func (r pipelineRun) incomplete(ctx context.Context) string {
	if what := r.p.ledger.incomplete(); what != "" {
		return what
	}
	if r.p.passes.Load() == 0 {
		return pricesTopic + " was never compacted"
	}
	var queues []struct {
		Depth, Acked int
		DeadLettered int `json:"dead_lettered"`
	}
	r.p.request(ctx, 0, http.MethodGet, "/topics/"+ordersTopic+"/queues", nil, &queues)
	t := r.p.ledger.totals()
	if len(queues) != 1 || queues[0].Depth != 0 || queues[0].DeadLettered != t.deadLetters || queues[0].Acked != t.read-t.deadLetters {
		return fmt.Sprintf("the queue has %+v for %d orders and %d dead letters", queues, t.read, t.deadLetters)
	}
	return ""
}
