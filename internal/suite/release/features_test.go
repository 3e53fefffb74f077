//go:build integration

package release

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/topictest"
)

// resumeFeatures checks the unfinished work in a fixture, and finishes it.
func resumeFeatures(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	resumeReplicated(ctx, t, node, dir)

	// The last record supersedes one that the release's own pass had kept.
	require.NoError(t, node.CompactTopic(ctx, CompactedTopic))

	p, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	_, err = p.Produce(ctx, ParentTopic, Record(ParentTopic, 0, Few))
	require.NoError(t, err)

	transactor, err := node.NewTransactor(ctx, stele.TransactorConfig{Name: "ledger"})
	require.NoError(t, err)
	tx := transactor.Begin()
	for part := range uint32(Spread) {
		require.NoError(t, tx.ProduceTo(ctx, LedgerTopic, part, Record(LedgerTopic, part, Few)))
	}
	require.NoError(t, tx.Commit(ctx))
	require.NoError(t, tx.Wait(ctx))
	require.NoError(t, transactor.Close(ctx))
	virtual.Sleep(5 * time.Second)
}

// resumeReplicated is the part of resumeFeatures that needs no partition with a single replica.
func resumeReplicated(ctx context.Context, t *testing.T, node *stele.Node, dir string) {
	q, err := node.CreateQueue(ctx, TasksTopic, Queue, QueueConfig)
	require.NoError(t, err)
	status, err := q.Status(ctx)
	require.NoError(t, err)
	status.OldestAge = 0
	want := stele.QueueStatus{Config: status.Config, Depth: 5, Leased: 2, Delayed: 1, Acked: 2, DeadLettered: 1}
	if has(dir, WholeBackup) { // from version 5 on, the downtime ends leases and delays at about this moment
		want.Leased, want.Delayed = status.Leased, status.Delayed
	}
	require.Equal(t, want, status)
	receipt, err := os.ReadFile(filepath.Join(dir, ReceiptFile))
	require.NoError(t, err)
	var leased stele.QueueMessage
	require.NoError(t, leased.Receipt.UnmarshalText(receipt))
	require.NoError(t, q.Ack(ctx, leased))
	attempts := map[stele.Offset]int{}
	for len(attempts) < 4 {
		messages, err := q.Receive(ctx, Few)
		require.NoError(t, err)
		for _, m := range messages {
			require.Equal(t, Record(TasksTopic, 0, int(m.Offset)), local(m.Record))
			attempts[m.Offset] = m.Attempt
		}
		require.NoError(t, q.Ack(ctx, messages...))
	}
	require.Equal(t, map[stele.Offset]int{3: 2, 4: 2, 6: 1, 7: 1}, attempts)

	resumeGroup(ctx, t, node, Records+1)

	checkCompacted(ctx, t, node, 4, 5, 6, 7)
}

// resumeGroup consumes LiveTopic from the group's stored offsets up to end.
func resumeGroup(ctx context.Context, t *testing.T, node *stele.Node, end int) {
	c, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: Group, Topics: []string{LiveTopic}})
	require.NoError(t, err)
	var consumed [Partitions]int
	for consumed[0]+consumed[1] < Partitions*(end-GroupOffset) {
		records, err := c.Poll(ctx)
		require.NoError(t, err)
		for _, r := range records {
			require.Equal(t, Record(LiveTopic, r.Partition, GroupOffset+consumed[r.Partition]), local(r.Record))
			consumed[r.Partition]++
		}
	}
	require.NoError(t, c.Commit(ctx))
	require.NoError(t, c.Close(ctx))
}

// checkFeatures checks the state that resumeFeatures leaves.
func checkFeatures(ctx context.Context, t *testing.T, nodes []*stele.Node) {
	for _, node := range nodes {
		require.NoError(t, node.FlushIngress(ctx))
	}
	for _, node := range nodes {
		for part := range uint32(Spread) {
			require.Equal(t, span(LedgerTopic, part, 0, Few+1), readAll(ctx, t, node, LedgerTopic)[part])
			require.Equal(t, span(IngressTopic, part, 0, Few), readAll(ctx, t, node, IngressTopic)[part])
		}
		require.Equal(t, span(InvoicesTopic, 0, 0, Few), readAll(ctx, t, node, InvoicesTopic)[0])
		require.Equal(t, span(ParentTopic, 0, 1, Few+1), readAll(ctx, t, node, ChildTopic)[0])
		require.Equal(t, span(ParentTopic, 0, 1, Few), readAll(ctx, t, node, DueTopic)[0])
		require.Empty(t, readAll(ctx, t, node, WaitingTopic))
		checkCompacted(ctx, t, node, 5, 6, 7)

		dead := readAll(ctx, t, node, DeadTopic)[0]
		require.Len(t, dead, 1)
		require.Equal(t, Record(TasksTopic, 0, 5).Value, dead[0].Value)
		require.Contains(t, dead[0].Headers, stele.Header{Key: "stele-reason", Value: []byte("rejected")})
	}

	node := nodes[0]
	q, err := node.OpenQueue(ctx, TasksTopic, Queue)
	require.NoError(t, err)
	status, err := q.Status(ctx)
	require.NoError(t, err)
	require.Equal(t, stele.QueueStatus{Config: status.Config, Acked: Few - 1, DeadLettered: 1}, status)

	checkOffsets(ctx, t, node, Group, Records+1, Records+1)
	checkOffsets(ctx, t, node, TxGroup, Few)

	attachments, err := node.ListAttachments(ctx, ParentTopic)
	require.NoError(t, err)
	lag := map[string]uint64{}
	for _, a := range attachments {
		require.Zero(t, a.Lost)
		lag[a.Child] = a.Lag
	}
	require.Equal(t, map[string]uint64{ChildTopic: 0, DueTopic: 1, WaitingTopic: Few}, lag)
}

func readBackups(t *testing.T, dir string, names ...string) (files []io.Reader) {
	for _, name := range names {
		data, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		files = append(files, bytes.NewReader(data))
	}
	return files
}

func has(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
}

func TestReleasedBackupsRestore(t *testing.T) {
	for _, release := range releasesSince(t, "5b78e14") {
		t.Run(release, func(t *testing.T) { restoreBackups(t, "testdata/"+release+".zip") })
	}
}

func restoreBackups(t *testing.T, fixture string) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		dir := unpack(t, fixture, "closed")
		chain := func() []io.Reader { return readBackups(t, dir, FullBackup, PartialBackup) }
		summary, err := backup.Verify(chain()...)
		require.NoError(t, err)
		require.Equal(t, []string{LiveTopic, ParentTopic, CompactedTopic}, summary.Topics)

		node := topictest.Start(t, 3).Node(0)
		_, err = backup.Restore(ctx, node, backup.RestoreConfig{}, chain()...)
		require.NoError(t, err)
		info, err := node.DescribeTopic(ctx, LiveTopic)
		require.NoError(t, err)
		require.Equal(t, Retention, info.Config.Retention)
		for part := range uint32(Partitions) {
			checkPartition(ctx, t, node, stele.TopicPartition{Topic: LiveTopic, Partition: part}, Records)
		}
		require.Equal(t, span(ParentTopic, 0, 0, Few), readAll(ctx, t, node, ParentTopic)[0])
		checkCompacted(ctx, t, node, 0, 4, 5, 6, 7)
		checkOffsets(ctx, t, node, TxGroup, Few)
		resumeGroup(ctx, t, node, Records)
	})
}

func checkOffsets(ctx context.Context, t *testing.T, node *stele.Node, group string, want ...stele.Offset) {
	info, err := node.DescribeGroup(ctx, group)
	require.NoError(t, err)
	var got []stele.Offset
	for _, p := range info.Partitions {
		got = append(got, p.Offset)
	}
	require.Equal(t, want, got)
}

func checkCompacted(ctx context.Context, t *testing.T, node *stele.Node, want ...stele.Offset) {
	var got []stele.Offset
	for _, r := range scan(ctx, t, node, CompactedTopic) {
		require.Equal(t, CompactedRecord(int(r.Offset)), local(r.Record))
		got = append(got, r.Offset)
	}
	require.Equal(t, want, got)
}

// readAll returns the records of a topic by partition.
func readAll(ctx context.Context, t *testing.T, node *stele.Node, topic string) map[uint32][]stele.Record {
	records := map[uint32][]stele.Record{}
	for _, r := range scan(ctx, t, node, topic) {
		records[r.Partition] = append(records[r.Partition], local(r.Record))
	}
	return records
}

func scan(ctx context.Context, t *testing.T, node *stele.Node, topic string) (records []stele.TopicRecord) {
	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	require.NoError(t, err)
	defer reader.Close()
	for r, err := range reader.Records(ctx) {
		require.NoError(t, err)
		records = append(records, r)
	}
	return records
}

// span returns the records of a partition from offset from up to offset to.
func span(topic string, partition uint32, from, to int) (records []stele.Record) {
	for offset := from; offset < to; offset++ {
		records = append(records, Record(topic, partition, offset))
	}
	return records
}

func local(r stele.Record) stele.Record {
	r.Timestamp = r.Timestamp.Local()
	return r
}
