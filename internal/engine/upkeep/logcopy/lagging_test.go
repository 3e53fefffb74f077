package logcopy_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// retainedBytes is the retention of a laggingPartition.
const retainedBytes = 4 << 20

// A laggingPartition has a replica on node 3 that retention has left behind.
type laggingPartition struct {
	*rig.Cluster
	top  metastore.Topic
	want map[storage.Offset]string
}

// newLaggingPartition returns a partition whose node 3 is down. Log copies run at 1 MiB/s.
func newLaggingPartition(t *testing.T) *laggingPartition {
	c := rig.StartForMoves(t, 3, 1, func(cfg *topic.Config) { cfg.FillBytesPerSecond = 1 << 20 })
	c.WaitCaughtUp()
	top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{
		Retention: metastore.Retention{Bytes: retainedBytes},
	})
	require.NoError(t, err)

	p := &laggingPartition{Cluster: c, top: top, want: map[storage.Offset]string{}}
	p.write(10)
	rig.RequireOn(t, c.Node(3), top, 0, p.want)
	c.Crash(3, simfs.Kill)
	p.replaceRecords()
	return p
}

func (p *laggingPartition) write(records int) {
	producer := rig.NewProducer(p.T, p.Node(1), topic.ProducerConfig{})
	for range records {
		value := fmt.Sprintf("%064000d", len(p.want))
		at, err := producer.Produce(p.T.Context(), "orders", rig.Record(value))
		require.NoError(p.T, err)
		p.want[at[0].Offset] = value
	}
}

// replaceRecords writes until retention has removed all earlier records.
func (p *laggingPartition) replaceRecords() {
	end := storage.Offset(len(p.want))
	p.write(80)
	require.True(p.T, virtual.Until(2*time.Minute, time.Second, func() bool { return p.start() > end }))
}

func (p *laggingPartition) start() storage.Offset {
	return p.Node(1).Group(p.top.Incarnation, 0).Log().StartOffset()
}

// copyPart runs node 3 until it has received a third of the log.
func (p *laggingPartition) copyPart() {
	p.Start(3)
	rig.Settle(p.T, "a part is copied", func() bool { return p.Node(3).Topics.Stats().FilledIn > retainedBytes/3 })
}

// copyRest runs node 3 until it has the log, and returns the bytes that it received.
func (p *laggingPartition) copyRest() uint64 {
	p.Start(3)
	rig.Settle(p.T, "the copy is installed", func() bool { return p.Node(3).Topics.Stats().Fills == 1 })

	kept := maps.Clone(p.want)
	maps.DeleteFunc(kept, func(at storage.Offset, _ string) bool { return at < p.start() })
	rig.RequireRange(p.T, p.Node(3), p.top, 0, p.start(), kept)
	require.Len(p.T, stagedDirs(p.Cluster, 3), 1)
	return p.Node(3).Topics.Stats().FilledIn
}

func TestTheCopyToALaggingReplicaOutlastsRestarts(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		p := newLaggingPartition(t)
		p.copyPart()
		p.Crash(3, simfs.Kill)

		p.copyPart()
		require.NoError(t, p.Node(3).Topics.Close())
		p.Crash(3, simfs.Kill)

		require.Less(t, p.copyRest(), uint64(retainedBytes*2/3))
	})
}

func TestAKeptCopyThatRetentionHasPassedIsNotInstalled(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		p := newLaggingPartition(t)
		p.copyPart()
		p.Crash(3, simfs.Kill)

		stale := p.Segments(3)
		p.replaceRecords()
		p.copyRest()
		for _, segment := range stale {
			require.NotContains(t, p.Segments(3), segment)
		}
	})
}
