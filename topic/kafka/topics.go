package kafka

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

var errAssignment = refuse(errInvalidReplicaAssignment, "the cluster places replicas itself")

// adminResult returns the code and message for the error of an administrative request.
func adminResult(err error) (int16, *string) { return codeOf(err, errRequestTimedOut), messageOf(err) }

func (c *call) createTopics(ctx context.Context, req *kmsg.CreateTopicsRequest, resp *kmsg.CreateTopicsResponse) {
	_ = c.catchUp(ctx)
	resp.Topics = make([]kmsg.CreateTopicsResponseTopic, len(req.Topics))
	each(ctx, len(req.Topics), func(i int) {
		out := &resp.Topics[i]
		out.Default()
		cfg, err := c.createTopic(ctx, &req.Topics[i], req.ValidateOnly)
		out.Topic = req.Topics[i].Topic
		if out.ErrorCode, out.ErrorMessage = adminResult(err); err != nil {
			return
		}
		out.NumPartitions, out.ReplicationFactor = int32(cfg.Partitions), int16(cfg.Replicas)
		for _, s := range settings {
			out.Configs = append(out.Configs, kmsg.CreateTopicsResponseTopicConfig{Name: s.name, Value: new(s.get(cfg)), ReadOnly: !s.mutable, Source: int8(s.source(cfg))})
		}
	})
}

func (c *call) createTopic(ctx context.Context, in *kmsg.CreateTopicsRequestTopic, validateOnly bool) (cfg metastore.TopicConfig, err error) {
	if err := c.checkTopic(ctx, Create, in.Topic); err != nil {
		return cfg, err
	}
	members := len(c.env.Meta.Members())
	if cfg, err = topicConfig(in, members); err != nil {
		return cfg, err
	}
	if validateOnly {
		if _, err := c.env.Meta.Topic(in.Topic); err == nil {
			return cfg, refuse(errTopicAlreadyExists, "topic %q exists", in.Topic)
		}
		if cfg.Partitions = max(cfg.Partitions, 1); cfg.Replicas == 0 {
			cfg.Replicas = uint32(min(members, 3))
		}
		return cfg, nil
	}
	t, err := c.node.CreateTopic(ctx, in.Topic, cfg)
	if errors.Is(err, metastore.ErrTopicExists) || errors.Is(err, metastore.ErrTopicDeleting) || is[*metastore.TopicRetiredError](err) {
		err = refuse(errTopicAlreadyExists, "%v", err)
	}
	return t.Config, err
}

// topicConfig translates a creation request. Kafka's -1 selects the default.
func topicConfig(in *kmsg.CreateTopicsRequestTopic, members int) (cfg metastore.TopicConfig, err error) {
	switch n, replicas := in.NumPartitions, int(in.ReplicationFactor); {
	case len(in.ReplicaAssignment) > 0:
		return cfg, errAssignment
	case n != -1 && (n < 1 || n > metastore.MaxPartitions):
		return cfg, refuse(errInvalidPartitions, "%d partitions: want 1 to %d", n, metastore.MaxPartitions)
	case replicas != -1 && (replicas < 1 || replicas > members):
		return cfg, refuse(errInvalidReplicationFactor, "replication factor %d: want 1 to %d", replicas, members)
	}
	cfg.Partitions, cfg.Replicas = uint32(max(in.NumPartitions, 0)), uint32(max(in.ReplicationFactor, 0))
	for _, entry := range in.Configs {
		if err := configure(&cfg, entry.Name, entry.Value, true); err != nil {
			return cfg, err
		}
	}
	return cfg, reconcile(&cfg)
}

func (c *call) deleteTopics(ctx context.Context, req *kmsg.DeleteTopicsRequest, resp *kmsg.DeleteTopicsResponse) {
	_ = c.catchUp(ctx)
	names := distinct(req.TopicNames)
	resp.Topics = make([]kmsg.DeleteTopicsResponseTopic, len(names))
	each(ctx, len(names), func(i int) {
		_, err := c.topic(ctx, Delete, names[i])
		if err == nil {
			err = c.node.DeleteTopic(ctx, names[i])
		}
		out := &resp.Topics[i]
		out.Topic = &names[i]
		out.ErrorCode, out.ErrorMessage = adminResult(err)
	})
}

func (c *call) createPartitions(ctx context.Context, req *kmsg.CreatePartitionsRequest, resp *kmsg.CreatePartitionsResponse) {
	_ = c.catchUp(ctx)
	for _, in := range req.Topics {
		t, err := c.topic(ctx, Alter, in.Topic)
		switch {
		case err != nil:
		case len(in.Assignment) > 0:
			err = errAssignment
		case t.Config.Compact:
			err = refuse(errInvalidPartitions, "a compacted topic cannot grow")
		case int(in.Count) <= len(t.Partitions) || in.Count > metastore.MaxPartitions:
			err = refuse(errInvalidPartitions, "%d partitions: want %d to %d", in.Count, len(t.Partitions)+1, metastore.MaxPartitions)
		case !req.ValidateOnly:
			_, err = c.node.AddPartitions(ctx, in.Topic, uint32(in.Count))
		}
		out := kmsg.CreatePartitionsResponseTopic{Topic: in.Topic}
		out.ErrorCode, out.ErrorMessage = adminResult(err)
		resp.Topics = append(resp.Topics, out)
	}
}

func (c *call) deleteRecords(ctx context.Context, req *kmsg.DeleteRecordsRequest, resp *kmsg.DeleteRecordsResponse) {
	for _, in := range req.Topics {
		t, err := c.topic(ctx, Delete, in.Topic)
		partitions := make([]kmsg.DeleteRecordsResponseTopicPartition, len(in.Partitions))
		each(ctx, len(partitions), func(i int) {
			start, err := topic.NoOffset, err
			if err == nil {
				start, err = c.truncate(ctx, t, in.Partitions[i])
			}
			partitions[i] = kmsg.DeleteRecordsResponseTopicPartition{Partition: in.Partitions[i].Partition, LowWatermark: int64(start), ErrorCode: codeOf(err, errNotLeader)}
		})
		resp.Topics = append(resp.Topics, kmsg.DeleteRecordsResponseTopic{Topic: in.Topic, Partitions: partitions})
	}
}

// truncate deletes the records below an offset, and returns the partition's new start.
func (c *call) truncate(ctx context.Context, t *metastore.Topic, in kmsg.DeleteRecordsRequestTopicPartition) (storage.Offset, error) {
	p, err := partitionOf(t, in.Partition)
	if err != nil {
		return topic.NoOffset, err
	}
	start, end, err := c.host.Open(t, p.Index).Bounds(ctx)
	before := storage.Offset(in.Offset)
	if in.Offset == latestOffset {
		before = end
	}
	if err == nil {
		err = c.node.DeleteRecords(ctx, topic.TopicPartition{Topic: t.Name, Partition: p.Index}, before)
	}
	if err != nil {
		return topic.NoOffset, err
	}
	return max(start, before), nil
}
