package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/fetch"
	"github.com/stelelog/stele/topic/internal/tap"
)

// Special timestamps in a ListOffsets request.
const (
	latestOffset   = -1
	earliestOffset = -2
)

// listOffsets answers linearizably, and so on any node.
func (c *call) listOffsets(ctx context.Context, req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse) {
	ctx, cancel := withTimeout(ctx, 2*electionWait)
	defer cancel()
	var lookups []func()
	resp.Topics = make([]kmsg.ListOffsetsResponseTopic, len(req.Topics))
	for i, in := range req.Topics {
		t, err := c.topic(ctx, Describe, in.Topic)
		resp.Topics[i] = kmsg.ListOffsetsResponseTopic{Topic: in.Topic, Partitions: make([]kmsg.ListOffsetsResponseTopicPartition, len(in.Partitions))}
		for j, p := range in.Partitions {
			out := &resp.Topics[i].Partitions[j]
			out.Default()
			if out.Partition, out.ErrorCode = p.Partition, codeOf(err, errNotLeader); err == nil {
				lookups = append(lookups, func() { out.ErrorCode = codeOf(c.listOffset(ctx, t, p.Timestamp, out), errNotLeader) })
			}
		}
	}
	each(ctx, len(lookups), func(i int) { lookups[i]() })
}

// each calls f for 0 to n-1 with bounded concurrency.
func each(ctx context.Context, n int, f func(i int)) {
	_ = fetch.Each(ctx, n, func(_ context.Context, i int) error {
		f(i)
		return nil
	})
}

func (c *call) listOffset(ctx context.Context, t *metastore.Topic, timestamp int64, out *kmsg.ListOffsetsResponseTopicPartition) error {
	p, err := partitionOf(t, out.Partition)
	if err != nil {
		return err
	}
	log := c.host.Open(t, p.Index)
	start, end, err := log.Bounds(ctx)
	switch {
	case err != nil:
		return err
	case timestamp == latestOffset:
		out.Offset = int64(end)
		return nil
	case timestamp == earliestOffset:
		out.Offset = int64(start)
		return nil
	case timestamp < 0:
		return refuse(errUnsupportedVersion, "timestamp %d is not supported", timestamp)
	}
	at, err := log.Locate(ctx, tap.Start(topic.FromTime(time.UnixMilli(timestamp))))
	if err != nil || at.Offset >= end {
		return err
	}
	return firstRecord(ctx, log, at, out)
}

// firstRecord fills in the offset and timestamp of the first record from at on.
func firstRecord(ctx context.Context, log tap.Log, at tap.Position, out *kmsg.ListOffsetsResponseTopicPartition) error {
	node, err := log.Await(ctx, at.Offset)
	if err != nil {
		return err
	}
	read, err := log.Read(ctx, node, at, 1)
	if err != nil {
		return errElsewhere // even if retention has just removed it, the client should ask again
	}
	b, _, err := topic.ReadBatch(read.Batches)
	if err != nil {
		return errElsewhere
	}
	var records topic.BatchRecords
	for records.Reset(b); records.Next(); {
		if records.Offset() >= at.Offset {
			out.Offset, out.Timestamp = int64(records.Offset()), records.Record().Timestamp.UnixMilli()
			return nil
		}
	}
	return errElsewhere
}
