package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A site is a cluster, used through one node.
type site struct {
	*feature.Fixture
	t   *testing.T
	ctx context.Context
}

func newSite(t *testing.T, f *feature.Fixture) *site {
	f.Allow(time.Hour)
	return &site{f, t, f.Ctx}
}

func start(t *testing.T, nodes int, configure ...func(*stele.Config)) *site {
	return newSite(t, feature.Start(t, nodes, configure...))
}

// withSites runs a test in virtual time with two clusters.
func withSites(t *testing.T, sourceNodes, targetNodes int, test func(t *testing.T, source, target *site)) {
	virtual.Test(t, func(t *testing.T) { test(t, start(t, sourceNodes), start(t, targetNodes)) })
}

func (s *site) node() *stele.Node { return s.Current() }

func (s *site) until(what string, condition func() bool) { s.Until(what, condition) }

func (s *site) status(name string) stele.PartitionStatus { return s.Replica(name) }

// numbers returns records whose keys and values are from, from+1 and so on.
func numbers(from, n int) []stele.Record { return feature.Keyed(feature.Count(from, n)) }

func number(r stele.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func series(from, n int) (all []int) {
	for _, r := range numbers(from, n) {
		all = append(all, number(r))
	}
	return all
}

// values returns the sorted numbers in a topic.
func (s *site) values(name string) (all []int) {
	s.Helper()
	for _, r := range s.Read(name) {
		all = append(all, number(r.Record))
	}
	slices.Sort(all)
	return all
}

func (s *site) ok(_ any, err error) {
	s.t.Helper()
	require.NoError(s.t, err)
}

func (s *site) create(name string, cfg stele.TopicConfig) { s.Create(name, cfg) }

// write appends one compressed batch.
func (s *site) write(name string, partition uint32, records ...stele.Record) {
	s.Helper()
	s.WriteWith(stele.ProducerConfig{Codec: stele.CodecS2}, name, partition, records...)
}

func (s *site) trim(name string, partition uint32, before stele.Offset) {
	s.t.Helper()
	require.NoError(s.t, s.node().DeleteRecords(s.ctx, stele.TopicPartition{Topic: name, Partition: partition}, before))
}

func (s *site) compact(name string) {
	s.t.Helper()
	require.NoError(s.t, s.node().CompactTopic(s.ctx, name))
}

// keyed returns a record for each byte of keys.
func keyed(keys string) (records []stele.Record) {
	for i := range len(keys) {
		records = append(records, stele.Record{Key: []byte{keys[i]}, Value: bytes.Repeat([]byte{keys[i]}, 40+i)})
	}
	return records
}

// large returns n records of 300 kB that do not compress.
func large(n int) (records []stele.Record) {
	random := rand.NewChaCha8([32]byte{})
	for i := range n {
		records = append(records, stele.Record{Key: []byte{byte(i)}, Value: make([]byte, 300_000)})
		_, _ = random.Read(records[i].Value)
	}
	return records
}

func (s *site) backup(since Cursor) ([]byte, Cursor) {
	s.t.Helper()
	var b bytes.Buffer
	written, err := Write(s.ctx, s.node(), &b, Config{Since: since})
	require.NoError(s.t, err)
	verified, err := Verify(bytes.NewReader(b.Bytes()))
	require.NoError(s.t, err)
	require.Equal(s.t, written, verified)
	require.EqualValues(s.t, b.Len(), written.Bytes)
	return b.Bytes(), written.Cursor
}

func (s *site) restore(cfg RestoreConfig, archives ...[]byte) error {
	_, err := Restore(s.ctx, s.node(), cfg, readers(archives...)...)
	return err
}

func readers(archives ...[]byte) (all []io.Reader) {
	for _, a := range archives {
		all = append(all, bytes.NewReader(a))
	}
	return all
}

func (s *site) names() (names []string) {
	s.t.Helper()
	topics, err := s.node().ListTopics(s.ctx)
	require.NoError(s.t, err)
	for _, t := range topics {
		names = append(names, t.Name)
	}
	return names
}

// content describes a topic: its settings, ranges, records and their append times.
func (s *site) content(name string) []string {
	s.t.Helper()
	ranges, err := s.node().Offsets(s.ctx, name)
	require.NoError(s.t, err)
	t, err := s.node().DescribeTopic(s.ctx, name)
	require.NoError(s.t, err)
	t.Config.Replicas = 0
	lines := []string{fmt.Sprintf("%+v %v", t.Config, ranges)}
	for p, span := range ranges {
		r, err := s.node().NewReader(s.ctx, stele.TopicPartition{Topic: name, Partition: uint32(p)}, stele.FromOffset(span.Start))
		require.NoError(s.t, err)
		for r.Offset() < span.End {
			v, err := r.Fetch(s.ctx, 1)
			require.NoError(s.t, err)
			b, _, err := topic.ReadBatch(v.Bytes())
			require.NoError(s.t, err)
			before := len(lines)
			for v.Next() {
				x := v.Record()
				lines = append(lines, fmt.Sprintf("%d/%d at %d: %#v %v %d %x %#v %d", p, v.Offset(), b.Stamp(),
					x.Key, x.Value == nil, len(x.Value), codec.Checksum(x.Value), x.Headers, x.Timestamp.UnixMilli()))
			}
			require.Greater(s.t, len(lines), before, "a fetch returns a record")
		}
		r.Close()
	}
	return lines
}

func (s *site) offsetAt(name string, at time.Time) stele.Offset {
	s.t.Helper()
	r, err := s.node().NewReader(s.ctx, stele.TopicPartition{Topic: name}, stele.FromTime(at))
	require.NoError(s.t, err)
	defer r.Close()
	return r.Offset()
}

func (s *site) groupOffsets(group string) (lines []string) {
	s.t.Helper()
	info, err := s.node().DescribeGroup(s.ctx, group)
	require.NoError(s.t, err)
	for _, p := range info.Partitions {
		lines = append(lines, fmt.Sprintf("%s/%d=%d", p.Topic, p.Partition, p.Offset))
	}
	return lines
}

// A trigger calls f once, when after bytes have passed through it.
type trigger struct {
	bytes.Buffer
	after int
	f     func()
}

func (t *trigger) count(n int, err error) (int, error) {
	t.after -= n
	if t.after <= 0 && t.f != nil {
		f := t.f
		t.f = nil
		f()
	}
	return n, err
}

func (t *trigger) Write(p []byte) (int, error) { return t.count(t.Buffer.Write(p)) }
func (t *trigger) Read(p []byte) (int, error)  { return t.count(t.Buffer.Read(p)) }
