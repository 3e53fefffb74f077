//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"
)

const resizeName = "resize"

// A resizeRun is the resize story in progress.
type resizeRun struct {
	pipelineRun
	store *store
	rng   *rand.Rand
}

// A victims function chooses the nodes to kill.
type victims func(context.Context) ([]int, error)

func resizeStory(ctx context.Context, c *campaign) error {
	// There is no transform, since its output would be partitioned differently.
	p := newPipeline(c.cluster, 1, pace{4, 20 * time.Millisecond}, remindersTopic)
	r := resizeRun{pipelineRun{c, p}, &store{p: p}, rand.New(rand.NewPCG(c.seed, 0))}
	defer p.wait()
	clients, stop := context.WithCancel(ctx)
	defer stop()

	steps := []step{{"create topics", r.setUp}, {"the pipeline starts", func(ctx context.Context) error {
		if p.request(ctx, 0, http.MethodPost, "/topics/"+storeTopic, map[string]any{"compact": true}, nil) != acked {
			return errors.New("cannot create " + storeTopic)
		}
		p.start(clients, c.seed, p.consume, p.work, r.store.update)
		return r.flows(ctx)
	}}}
	add := func(topic, field string, n int, whom string, choose victims) {
		name := fmt.Sprintf("%s to %d %s, kill -9 %s", topic, n, field, whom)
		steps = append(steps, step{name, func(ctx context.Context) error { return r.resize(ctx, topic, field, n, choose) }})
	}
	add(ordersTopic, "partitions", 2, "the leader of the metadata", r.leaderOf(""))
	add(ordersTopic, "partitions", 3, "the leader of partition 0", r.leaderOf(ordersTopic))
	add(ordersTopic, "partitions", maxPartitions, "two nodes", r.twoNodes)
	for range c.times {
		add(ordersTopic, "replicas", 2, "the leader of partition 0", r.leaderOf(ordersTopic))
		add(ordersTopic, "replicas", 3, "the leader of the metadata", r.leaderOf(""))
		add(storeTopic, "replicas", 2, "two nodes", r.twoNodes)
		add(storeTopic, "replicas", 3, "its leader", r.leaderOf(storeTopic))
	}
	if err := r.perform(ctx, steps); err != nil {
		return err
	}
	stop()
	p.wait()
	return r.store.check()
}

func (r resizeRun) leaderOf(topic string) victims {
	return func(ctx context.Context) ([]int, error) {
		leader, err := r.leader(ctx, topic)
		return []int{leader}, err
	}
}

func (r resizeRun) twoNodes(context.Context) ([]int, error) { return r.rng.Perm(3)[:2], nil }

// resize kills nodes during a change of a topic's size. After their restart it repeats
// the request, and waits for the change and for progress everywhere.
func (r resizeRun) resize(ctx context.Context, topic, field string, n int, choose victims) error {
	nodes, err := choose(ctx)
	if err != nil {
		return err
	}

	request := func(ctx context.Context, node int) answer {
		return r.p.request(ctx, node, http.MethodPut, "/topics/"+topic+"/size", map[string]int{field: n}, nil)
	}

	var first sync.WaitGroup
	defer first.Wait() // so that it cannot undo the next change
	first.Go(func() { request(ctx, r.cluster.after(nodes[0])) })
	if err := wait(ctx, time.Duration(r.rng.Int64N(int64(30*time.Millisecond)))); err != nil {
		return err
	}

	for _, i := range nodes {
		r.cluster.nodes[i].kill()
	}
	if err := wait(ctx, time.Second); err != nil { // the survivors elect other leaders
		return err
	}
	if err := r.startAll(ctx); err != nil {
		return err
	}

	if topic == ordersTopic && field == "partitions" {
		r.p.partitions = n
	}

	swaps := r.store.swaps.Load()
	err = r.until(ctx, func(ctx context.Context) string {
		switch {
		case request(ctx, r.rng.IntN(3)) != acked:
			return "the request fails"
		case field == "replicas" && !r.hasReplicas(ctx, topic, n):
			return "the replicas have not changed"
		case r.store.swaps.Load() == swaps:
			return "no progress in " + storeTopic
		}
		return ""
	})
	if err != nil {
		return err
	}

	return r.flows(ctx)
}

// hasReplicas reports whether each partition of a topic has n replicas and none moves.
func (r resizeRun) hasReplicas(ctx context.Context, topic string, n int) bool {
	counts := map[int]int{}
	for _, node := range r.cluster.members() {
		for _, g := range r.replicasOn(ctx, node) {
			if g.Topic == topic {
				counts[g.Partition]++
			}
		}
	}
	for _, count := range counts {
		if count != n {
			return false
		}
	}
	s, err := r.cluster.state(ctx)
	return len(counts) > 0 && err == nil && len(s.Moves) == 0
}
