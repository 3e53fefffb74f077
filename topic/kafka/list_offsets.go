package kafka

import (
	"context"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
)

// Special timestamps in a ListOffsets request.
const (
	latestOffset   = -1
	earliestOffset = -2
	newestRecord   = -3 // the one with the highest timestamp
)

// listOffsets answers linearizably, and so on any node.
func (c *call) listOffsets(ctx context.Context, req *kmsg.ListOffsetsRequest, resp *kmsg.ListOffsetsResponse) {
	ctx, cancel := withTimeout(ctx, 2*electionWait)
	defer cancel()

	var lookups []func()
	var early atomic.Int64
	resp.Topics = make([]kmsg.ListOffsetsResponseTopic, len(req.Topics))
	for i, in := range req.Topics {
		t, err := c.topic(ctx, Describe, in.Topic)
		resp.Topics[i] = kmsg.ListOffsetsResponseTopic{
			Topic:      in.Topic,
			Partitions: make([]kmsg.ListOffsetsResponseTopicPartition, len(in.Partitions)),
		}
		for j, p := range in.Partitions {
			out := &resp.Topics[i].Partitions[j]
			out.Default()
			out.Partition = p.Partition
			out.ErrorCode = codeOf(err, errNotLeader)
			if err == nil {
				lookups = append(lookups, func() { out.ErrorCode = codeOf(c.listOffset(ctx, t, p.Timestamp, &early, out), errNotLeader) })
			} else if err == errOffsetsTopic {
				out.ErrorCode = 0
				if p.Timestamp == latestOffset || p.Timestamp == earliestOffset {
					out.Offset = 0
				}
			}
		}
	}

	c.each(ctx, len(lookups), func(i int) { lookups[i]() })
}

func (c *call) listOffset(
	ctx context.Context,
	t *metastore.Topic,
	timestamp int64,
	early *atomic.Int64,
	out *kmsg.ListOffsetsResponseTopicPartition,
) error {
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
	case timestamp < newestRecord:
		return refuse(errUnsupportedVersion, "timestamp %d is not supported", timestamp)
	}

	search := timeSearch{&c.times, early, p, log, start, end, presentationOf(t, false).appendTimes}
	found := noMatch
	if timestamp == newestRecord {
		found, err = search.newest(ctx)
	} else {
		found, err = search.first(ctx, timestamp)
	}
	if err == nil {
		out.Offset = int64(found.offset)
		out.Timestamp = found.timestamp
	}
	return err
}
