// Package aged gives a new cluster a past, in virtual time, so that a test meets what users meet in their second month.
//
//	c := topictest.Start(t, 3)
//	past := aged.Live(t, c, aged.Config{})
//	... // start a program as a newcomer would
//	past.RequireExpiring()
//
// After [Live], the cluster has these traits:
//
//   - Its topics are older than their retention and still written. Their oldest records are seconds from expiry.
//   - [Grown] has gained partitions, and [Compacted] has lost tombstones.
//   - [Store] has expired keys, and has trimmed its history and its log.
//   - A member has lost its disk and was replaced, unless it is the only member.
//   - All nodes were off for a night.
//
// Virtual time is free only while the nodes are off. The cluster therefore runs for one short evening, and the night lasts
// until the first records of that evening expire. They continue to expire for about as long as the evening lasted.
//
// .ci/compare compiles this package against releases, so it may use only the public API of 0.9.0.
package aged

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// The names of what every aged cluster has.
const (
	Grown     = "events" // a topic with retention, whose partitions 2 and 3 were added after the night
	Compacted = "prices" // a topic whose keys are item-0 to item-9, and whose values are numbers
	Store     = "keys"   // a key-value store

	LastingKey = "limit"             // a key that Store has
	ExpiredKey = "session/yesterday" // a key that Store had until the night
)

// A Cluster is a set of running nodes, numbered from 0, such as a topictest.Cluster. Its methods fail the test on errors.
type Cluster interface {
	Len() int
	// Node returns the latest process of a node. It must be safe for concurrent use.
	Node(i int) *stele.Node
	Stop(i int)
	// Wipe kills a node and erases its disk.
	Wipe(i int)
	Restart(i int)
	// WaitReady waits for the given nodes, or for all if none are given.
	WaitReady(nodes ...int)
}

// Config adapts the past to a program. The zero value is ready to use.
type Config struct {
	// Age is the retention of the topics, and so about the length of the night. The default is 12 hours, and the
	// minimum is two. If a program declares a longer retention, use that: EnsureTopic would raise a shorter one.
	Age time.Duration
	// Topics are created in addition to Grown and Compacted. The default is "orders", with four partitions.
	Topics []Topic
}

// A Topic gets one record a second in each partition.
type Topic struct {
	Name       string
	Partitions uint32 // the default is 1
	Forever    bool   // it has no retention

	// Value returns the value of the nth record of the topic. The default is a JSON object with the strings
	// ID, Customer and Item, of which only Customer repeats.
	Value func(n int) []byte
}

// A Past is what a cluster has lived through. Its methods must be called from the test's goroutine.
type Past struct {
	t       testing.TB
	cluster Cluster
	age     time.Duration
	topics  []Topic // all that are written
	writer  *writer

	firstRevision kv.Revision  // of Store
	replaced      stele.NodeID // 0 if the cluster has one member
}

// Live takes a new cluster through its past, and fails the test unless the cluster then has every trait of that past.
// It must be called inside virtual.Test. The topics are written until the test ends, on any node that is up.
func Live(t testing.TB, cluster Cluster, cfg Config) *Past {
	t.Helper()
	p := newPast(t, cluster, cfg)

	began := time.Now()
	p.create()
	p.spendEvening()
	p.switchOffUntil(began.Add(p.age))
	p.spendMorning()

	for _, trait := range p.traits() {
		p.await(trait)
	}
	return p
}

func newPast(t testing.TB, cluster Cluster, cfg Config) *Past {
	p := &Past{
		t:       t,
		cluster: cluster,
		age:     cmp.Or(cfg.Age, 12*time.Hour),
		topics:  slices.Clone(cfg.Topics),
	}
	require.GreaterOrEqual(t, p.age, 2*tombstoneAge, "Config.Age")

	if len(p.topics) == 0 {
		p.topics = []Topic{{Name: "orders", Partitions: 4}}
	}
	p.topics = append(p.topics,
		Topic{Name: Grown, Partitions: partitionsBefore},
		Topic{Name: Compacted, Forever: true, Value: func(n int) []byte { return fmt.Append(nil, n) }},
	)

	p.writer = newWriter(cluster, p.topics)
	t.Cleanup(p.writer.stop)
	return p
}

// RequireExpiring fails the test unless records are still expiring and being written. Call it at the end of a test, to show
// that the test did not outlast the records of the evening. It takes a few seconds, and needs node 0.
func (p *Past) RequireExpiring() {
	p.t.Helper()
	p.await(p.expiry())
}

// node returns the node through which the past is made and checked.
func (p *Past) node() *stele.Node { return p.cluster.Node(0) }

// call returns the context of a call, which ends so that a hang fails the test.
func (p *Past) call() context.Context {
	ctx, cancel := context.WithTimeout(p.t.Context(), patience)
	p.t.Cleanup(cancel)
	return ctx
}
