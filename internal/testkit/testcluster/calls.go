package testcluster

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/membership"
)

// ProgressWithin is how long an operation may take during a fault, with default timing.
const ProgressWithin = 15 * time.Second

// MustCreate creates a topic through member i.
func (c *Cluster) MustCreate(i int, name string, partitions uint32) {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
	defer cancel()
	_, err := c.Node(i).CreateTopic(ctx, name, stele.TopicConfig{Partitions: partitions})
	require.NoError(c.T, err)
	c.Sleep(100 * time.Millisecond) // CreateTopic waits only for a majority to open its replicas
}

// Persist repeats op until it succeeds, is refused or has used up its time.
func Persist(limit time.Duration, op func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	for before := error(nil); ; {
		err := op(ctx)
		if err == nil || errors.Is(err, stele.ErrRefused) {
			return err
		}
		if !SleepIn(ctx, time.Second) {
			return errors.Join(before, err)
		}
		before = err
	}
}

// SleepIn waits for d and reports whether ctx is still alive.
func SleepIn(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// ReadTopic returns the records that a topic has now.
func ReadTopic(ctx context.Context, n *stele.Node, topic string) (records []stele.TopicRecord, _ error) {
	r, err := n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	if err != nil {
		return nil, err
	}
	defer r.Close()
	for record, err := range r.Records(ctx) {
		if err != nil {
			return nil, err
		}
		records = append(records, record)
	}
	return records, nil
}

// Gathered returns the sum of a metric.
func Gathered(t *testing.T, registry *prometheus.Registry, name string) (sum float64) {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
			return sum
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

// TriedAddrs returns the addresses at which a node that is part of no cluster yet asked in its
// last attempt, which met nobody who leads; none: it did not come to that.
func TriedAddrs(n *stele.Node) (addrs []string) {
	var met *membership.LeaderlessError
	if j := n.Internals().Parts.Joiner; j != nil && errors.As(j.Waiting(), &met) {
		for _, t := range met.Tried {
			addrs = append(addrs, t.Addr)
		}
	}
	return addrs
}

// Series returns the values of a metric by those of some labels, joined by spaces. It sums over
// the other labels.
func Series(t testing.TB, registry *prometheus.Registry, name string, labels ...string) map[string]float64 {
	t.Helper()
	families, err := registry.Gather()
	require.NoError(t, err)
	sums := map[string]float64{}
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			values := make([]string, len(labels))
			for _, l := range m.GetLabel() {
				if i := slices.Index(labels, l.GetName()); i >= 0 {
					values[i] = l.GetValue()
				}
			}
			sums[strings.Join(values, " ")] += m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return sums
}
