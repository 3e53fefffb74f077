package fanout_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture has the topics "parent" and "child", not yet attached.
type fixture struct {
	*feature.Fixture
	ctx     context.Context
	node    *stele.Node
	metrics *prometheus.Registry // of the node that started last
}

func (f *fixture) init(t testing.TB, node *stele.Node, cfg stele.TopicConfig) *fixture {
	f.Fixture = feature.On(t, node)
	f.ctx, f.node = f.Ctx, node
	f.Create("parent", cfg)
	cfg.Retention = stele.Retention{}
	f.Create("child", cfg)
	return f
}

func withCluster(t *testing.T, nodes int, cfg stele.TopicConfig, test func(*fixture, *topictest.Cluster)) {
	virtual.Test(t, func(t *testing.T) {
		f := new(fixture)
		c := feature.Start(t, nodes, func(cfg *stele.Config) {
			f.metrics = prometheus.NewRegistry()
			cfg.Metrics = f.metrics
		})
		test(f.init(t, c.Node(0), cfg), c.Cluster)
	})
}

func (f *fixture) ok(_ any, err error) {
	f.Helper()
	require.NoError(f, err)
}

func (f *fixture) attach(child string, delay time.Duration) {
	f.Helper()
	require.NoError(f, f.node.Attach(f.ctx, "parent", child, stele.AttachConfig{Delay: delay}))
}

func (f *fixture) write(topic string, partition uint32, records ...stele.Record) error {
	p, err := f.node.NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	defer p.Close(f.ctx)
	_, err = p.ProduceTo(f.ctx, topic, partition, records...)
	return err
}

func (f *fixture) produce(partition uint32, values ...string) {
	f.Helper()
	var records []stele.Record
	for _, v := range values {
		records = append(records, stele.Record{Key: []byte("k"), Value: []byte(v)})
	}
	require.NoError(f, f.write("parent", partition, records...))
}

func numbered(from, n int) []string { return strings.Fields(feature.Count(from, n)) }

// each visits the records that a partition has now.
func (f *fixture) each(topic string, partition uint32, visit func(stele.Record)) {
	f.Helper()
	tp := stele.TopicPartition{Topic: topic, Partition: partition}
	end, err := f.node.NewReader(f.ctx, tp, stele.FromEnd())
	require.NoError(f, err)
	defer end.Close()
	reader, err := f.node.NewReader(f.ctx, tp, stele.FromStart())
	require.NoError(f, err)
	defer reader.Close()
	if reader.Offset() == end.Offset() {
		return
	}
	for r, err := range reader.Records(f.ctx) {
		require.NoError(f, err)
		visit(r.Record)
		if r.Offset+1 == end.Offset() {
			return
		}
	}
}

func (f *fixture) values(topic string, partition uint32) (values []string) {
	f.Helper()
	f.each(topic, partition, func(r stele.Record) { values = append(values, string(r.Value)) })
	return values
}

func (f *fixture) list(topic string) []stele.Attachment {
	f.Helper()
	list, err := f.node.ListAttachments(f.ctx, topic)
	require.NoError(f, err)
	return list
}

func (f *fixture) until(condition func() bool) {
	f.Helper()
	f.Until("the condition holds", condition)
}

// copied waits until a child has no lag and returns the values of a partition.
func (f *fixture) copied(child string, partition uint32) []string {
	f.Helper()
	f.until(func() bool { return f.list(child)[0].Lag == 0 })
	return f.values(child, partition)
}

func (f *fixture) metric(name string) int {
	families, err := f.metrics.Gather()
	require.NoError(f, err)
	for _, family := range families {
		m := family.Metric[0]
		if family.GetName() == "stele_fanout_"+name {
			return int(m.GetCounter().GetValue() + m.GetGauge().GetValue())
		}
	}
	return -1
}

func (f *fixture) describe(topic string) stele.Topic {
	t, err := f.node.DescribeTopic(f.ctx, topic)
	require.NoError(f, err)
	return t
}
