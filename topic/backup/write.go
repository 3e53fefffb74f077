package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
)

// Config configures [Write]. The zero value is a full backup of all topics.
type Config struct {
	// Topics lists the topics to back up. If empty, all active topics are.
	Topics []string
	// Since is the cursor of the backup to continue. If empty, the backup is full.
	// Topics that the earlier backup lacks are included in full.
	Since Cursor
	// AcceptLoss continues after records that were removed before they were backed up,
	// and counts them in Summary.Lost. The restored partition starts after them. If
	// false, Write fails with ErrGap.
	AcceptLoss bool
}

// Write streams a backup to w while the cluster keeps running. Any node can back up any
// topic. Write does not sync or close w. After an error, discard what was written.
// Write fails if a partition is unavailable for a minute.
//
// Until records are copied, Write keeps Retention.Age, compaction and DeleteRecords from
// removing them. If the node crashes, that ends after five minutes.
//
// Errors include ErrGap, ErrRecreated, stele.ErrTopicNotFound, stele.ErrTopicDeleted,
// *stele.InvalidError and those of w.
func Write(ctx context.Context, node *stele.Node, w io.Writer, cfg Config) (Summary, error) {
	since, err := parseCursor(cfg.Since)
	if err != nil {
		return Summary{}, err
	}
	if w == nil {
		return Summary{}, &metastore.InvalidError{Field: "w", Value: "nil", Allowed: "a writer"}
	}
	c, err := connect(ctx, node, "backup.Write")
	if err != nil {
		return Summary{}, err
	}
	b := writer{cluster: c, cfg: cfg, out: frameWriter{w: w, version: version1}, since: since}
	if err := b.run(ctx); err != nil {
		return Summary{}, withoutEffect(err)
	}
	return summarize(&b.header, &b.trailer, cfg.Since != "", b.out.size, b.lost.Load()), nil
}

// A writer is one call of Write.
type writer struct {
	*cluster
	cfg   Config
	out   frameWriter
	since trailer
	holds *holds // nil below cluster version 5
	lost  atomic.Int64

	topics  []metastore.Topic // sorted by name
	copies  []*partitionCopy  // by topic and partition
	header  header
	trailer trailer // advances with the copy
}

func (b *writer) run(ctx context.Context) error {
	b.header = header{parent: b.since.id, time: time.UnixMilli(b.Clock.Now().UnixMilli())}
	_, _ = rand.Read(b.header.id[:]) // never fails
	if err := b.plan(ctx); err != nil {
		return err
	}
	begin := b.beginWithoutCut
	if b.Meta.Require(ext.Version5) == nil {
		begin, b.out.version, b.holds = b.beginAtCut, version2, b.startHolds(ctx, &b.header)
		defer b.holds.close(ctx)
	}
	if err := begin(ctx); err != nil {
		return err
	}
	// Retention.Bytes ignores holds, so its topics cannot wait.
	limit := func(p *partitionCopy) int64 { return min(b.topics[p.topic].Config.Retention.Bytes, 1) }
	slices.SortStableFunc(b.copies, func(p, q *partitionCopy) int { return cmp.Compare(limit(q), limit(p)) })
	for _, p := range b.copies {
		if err := p.run(ctx); err != nil {
			return err
		}
	}
	if lost := b.lost.Load(); lost > 0 && b.out.version >= version2 {
		if err := b.out.write(frameLost, appendNumbers(nil, lost)); err != nil {
			return err
		}
	}
	return b.out.write(frameEnd, b.trailer.encode())
}

func (b *writer) list(ctx context.Context, names []string) (err error) {
	if len(names) > 0 {
		b.topics, err = b.source.Topics(ctx, slices.Compact(slices.Sorted(slices.Values(names)))...)
		return err
	}
	all, err := b.node.ListTopics(ctx)
	b.topics = slices.DeleteFunc(all, func(t metastore.Topic) bool { return t.State != metastore.TopicActive })
	return err
}

// plan lists the topics, and fills in the header and the starting point of each partition.
func (b *writer) plan(ctx context.Context) error {
	if err := b.bounded(ctx, func(ctx context.Context) error { return b.list(ctx, b.cfg.Topics) }); err != nil {
		return wrap(err, "list topics")
	}
	b.addStores()
	b.copies, b.header.topics, b.trailer = nil, nil, trailer{id: b.header.id}
	for i := range b.topics {
		t := &b.topics[i]
		spans, err := b.since.spans(t.Name, t.Incarnation, len(t.Partitions))
		if err != nil {
			return err
		}
		h := topicHeader{name: t.Name, incarnation: t.Incarnation, config: portable(t), wasCompacted: t.HasGaps() && !t.Config.Compact}
		if h.lag, err = b.Time.LagOf(ctx, t.Name, t.Config); err != nil {
			return wrap(err, "read the cluster's time")
		}
		for p := range spans {
			h.from = append(h.from, spans[p].end.Offset)
			b.copies = append(b.copies, &partitionCopy{
				span: &spans[p], Partition: ext.Partition{Incarnation: t.Incarnation, Index: uint32(p)},
				w: b, topic: i, continues: b.since.find(t.Name) != nil,
			})
		}
		b.header.topics = append(b.header.topics, h)
		b.trailer.topics = append(b.trailer.topics, topicEnd{t.Name, t.Incarnation, spans})
	}
	return nil
}

// portable returns a topic's settings with the default number of replicas left unset,
// so that a cluster of any size can restore it.
func portable(t *metastore.Topic) metastore.TopicConfig {
	const defaultReplicas = 3
	c := t.Config
	if t.MinReplicas != 0 || c.Replicas == defaultReplicas {
		c.Replicas = 0
	}
	return c
}

// beginWithoutCut starts an archive of version 1, whose partitions end at different times.
func (b *writer) beginWithoutCut(ctx context.Context) error {
	if err := b.out.write(frameHeader, b.header.encode()); err != nil {
		return err
	}
	// Groups come first, so that their offsets do not exceed the ends found next.
	if err := b.writeGroups(ctx); err != nil {
		return err
	}
	return b.runAll(ctx, tasks(b.copies, func(ctx context.Context, p *partitionCopy) error {
		start, end, err := b.source.Open(&b.topics[p.topic], p.Index).Bounds(ctx)
		if err != nil {
			return wrap(err, "read %v", p)
		}
		return p.begin(ctx, start, end)
	}))
}

func (b *writer) writeGroups(ctx context.Context) error {
	var names []string
	err := b.bounded(ctx, func(ctx context.Context) (err error) {
		names, err = b.node.ListGroups(ctx)
		return wrap(err, "list groups")
	})
	for i := 0; i < len(names) && err == nil; i++ {
		err = b.writeGroup(ctx, names[i])
	}
	return err
}

func (b *writer) writeGroup(ctx context.Context, name string) error {
	var info stele.GroupInfo
	err := b.bounded(ctx, func(ctx context.Context) (err error) {
		info, err = b.node.DescribeGroup(ctx, name)
		return err
	})
	if err != nil && !errors.Is(err, stele.ErrGroupNotFound) {
		return wrap(err, "read group offsets")
	}
	var all []groupOffsets
	for _, p := range info.Partitions {
		i, ok := slices.BinarySearchFunc(b.topics, p.Topic, func(t metastore.Topic, name string) int { return strings.Compare(t.Name, name) })
		if !ok || uint(p.Partition) >= uint(len(b.topics[i].Partitions)) {
			continue
		}
		if len(all) == 0 || all[len(all)-1].topic != i {
			all = append(all, groupOffsets{name, i, slices.Repeat([]storage.Offset{-1}, len(b.topics[i].Partitions)), nil})
		}
		all[len(all)-1].offsets[p.Partition] = max(p.Offset, -1)
	}
	for _, g := range all {
		if err := b.out.write(frameGroup, g.encode()); err != nil {
			return err
		}
	}
	return nil
}
