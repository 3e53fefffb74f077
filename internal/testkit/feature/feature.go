// Package feature is the fixture for tests of what is built on topics: groups, queues,
// transactions, stores and the rest.
//
//	feature.Run(t, 3, func(f *feature.Fixture) {
//		f.Create("orders", stele.TopicConfig{})
//		f.Write("orders", 0, feature.Words("a b")...)
//		f.Kill(f.Leader("orders", 0))
//		...
//	})
//
// A package embeds the Fixture in its own, which adds the calls of its feature. Tests that need
// power loss, clock jumps or seeded faults start a testcluster.Cluster and use [On].
package feature

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// patience is how long a test may take before its calls fail, so that a hang ends.
const patience = 10 * time.Minute

// A Fixture calls a cluster through one node. Its methods fail the test on errors.
type Fixture struct {
	testing.TB
	*topictest.Cluster // nil if the Fixture comes from On

	Ctx context.Context // for all calls; ends after ten minutes, or with the test
	Via int             // the member that methods call

	node *stele.Node // replaces Via
}

// Run calls test with a new cluster, in virtual time.
func Run(t *testing.T, nodes int, test func(*Fixture), configure ...func(*stele.Config)) {
	t.Helper()
	virtual.Test(t, func(t *testing.T) { test(Start(t, nodes, configure...)) })
}

// Start is like topictest.Start, but keeps the default Tick: in virtual time, a shorter one
// only costs CPU.
func Start(t testing.TB, nodes int, configure ...func(*stele.Config)) *Fixture {
	t.Helper()
	tick := func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond }
	f := On(t, nil)
	f.Cluster = topictest.Start(t, nodes, slices.Insert(slices.Clone(configure), 0, tick)...)
	return f
}

// On returns a Fixture for a member or client that the test has started itself.
func On(t testing.TB, node *stele.Node) *Fixture {
	f := &Fixture{TB: t, node: node}
	f.Allow(patience)
	return f
}

// Allow replaces Ctx with a context that ends d from now.
func (f *Fixture) Allow(d time.Duration) {
	ctx, cancel := context.WithTimeout(f.Context(), d)
	f.Cleanup(cancel)
	f.Ctx = ctx
}

// Within returns a child of Ctx that ends d from now.
func (f *Fixture) Within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.Ctx, d)
	f.Cleanup(cancel)
	return ctx
}

// Use makes methods call this node, whatever Via is.
func (f *Fixture) Use(node *stele.Node) { f.node = node }

// Current returns the node that methods call.
func (f *Fixture) Current() *stele.Node {
	if f.node != nil {
		return f.node
	}
	return f.Node(f.Via)
}

// OK checks the error of a call with two results.
func (f *Fixture) OK(_ any, err error) {
	f.Helper()
	require.NoError(f, err)
}

// Until waits in virtual time for a condition, until Ctx ends.
func (f *Fixture) Until(what string, holds func() bool) {
	f.Helper()
	for !holds() {
		require.NoError(f, f.Ctx.Err(), "waiting until %s", what)
		virtual.Sleep(200 * time.Millisecond)
	}
}

// Create creates a topic.
func (f *Fixture) Create(topic string, cfg stele.TopicConfig) stele.Topic {
	f.Helper()
	created, err := f.Current().CreateTopic(f.Ctx, topic, cfg)
	require.NoError(f, err)
	return created
}

// Write appends records to a partition with a new producer.
func (f *Fixture) Write(topic string, partition uint32, records ...stele.Record) {
	f.Helper()
	f.WriteWith(stele.ProducerConfig{}, topic, partition, records...)
}

// WriteWith is like Write, with the producer's configuration.
func (f *Fixture) WriteWith(cfg stele.ProducerConfig, topic string, partition uint32, records ...stele.Record) {
	f.Helper()
	p, err := f.Current().NewProducer(cfg)
	require.NoError(f, err)
	f.OK(p.ProduceTo(f.Ctx, topic, partition, records...))
	require.NoError(f, p.Close(f.Ctx))
}

// Read returns the records that a topic has now. Those of one partition are in order.
func (f *Fixture) Read(topic string) (records []stele.TopicRecord) {
	f.Helper()
	r, err := f.Current().NewTopicReader(f.Ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	require.NoError(f, err)
	defer r.Close()
	for record, err := range r.Records(f.Ctx) {
		require.NoError(f, err)
		records = append(records, record)
	}
	return records
}

// Text returns the values that Read finds, separated by spaces. It undoes [Words].
func (f *Fixture) Text(topic string) string {
	f.Helper()
	var values []string
	for _, r := range f.Read(topic) {
		values = append(values, string(r.Value))
	}
	return strings.Join(values, " ")
}

// Replica returns the status of the current node's first replica of a topic.
func (f *Fixture) Replica(topic string) stele.PartitionStatus {
	f.Helper()
	all := f.Current().Status().Partitions
	i := slices.IndexFunc(all, func(p stele.PartitionStatus) bool { return p.Topic == topic })
	require.NotEqual(f, -1, i, "the node has no replica of %s", topic)
	return all[i]
}
