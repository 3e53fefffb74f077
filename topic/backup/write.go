package backup

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/fetch"
	"github.com/stelelog/stele/topic/internal/tap"
)

// readBytes is the size of a read, and so of most frames.
const readBytes = 1 << 20

// Config configures [Write]. The zero value is a full backup of all topics.
type Config struct {
	// Topics lists the topics to back up. If empty, all active topics are.
	Topics []string
	// Since is the cursor of the backup to continue. If empty, the backup is full.
	// Topics that the earlier backup lacks are included in full.
	Since Cursor
}

// Write streams a backup to w while the cluster keeps running. Any node can back up any
// topic. Write does not sync or close w. After an error, discard what was written.
// Write fails if a partition is unavailable for a minute.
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
	b := writer{cluster: c, out: frameWriter{w: w}, since: since}
	if err := b.run(ctx, cfg.Topics); err != nil {
		return Summary{}, withoutEffect(err)
	}
	return summarize(&b.header, &b.trailer, cfg.Since != "", b.out.size), nil
}

// A writer is one call of Write.
type writer struct {
	*cluster
	out   frameWriter
	since trailer

	topics  []metastore.Topic // sorted by name
	header  header
	trailer trailer // advances with the copy
}

func (b *writer) run(ctx context.Context, names []string) error {
	if err := b.bounded(ctx, func(ctx context.Context) error { return b.list(ctx, names) }); err != nil {
		return wrap(err, "list topics")
	}
	copies, err := b.plan()
	if err != nil {
		return err
	}
	if err := b.out.write(frameHeader, b.header.encode()); err != nil {
		return err
	}
	// Groups come first, so that their offsets do not exceed the ends found next.
	if err := b.writeGroups(ctx); err != nil {
		return err
	}
	err = fetch.Each(ctx, len(copies), func(ctx context.Context, i int) error { return b.bounded(ctx, copies[i].begin) })
	if err != nil {
		return err
	}
	for _, p := range copies {
		if err := p.run(ctx); err != nil {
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

// plan fills in the header and the starting point of each partition.
func (b *writer) plan() (copies []*partitionCopy, err error) {
	b.header = header{parent: b.since.id, time: time.UnixMilli(b.Clock.Now().UnixMilli())}
	_, _ = rand.Read(b.header.id[:]) // never fails
	b.trailer.id = b.header.id
	for i := range b.topics {
		t := &b.topics[i]
		spans, err := b.since.spans(t.Name, t.Incarnation, len(t.Partitions))
		if err != nil {
			return nil, err
		}
		h := topicHeader{name: t.Name, incarnation: t.Incarnation, config: portable(t)}
		for p := range spans {
			h.from = append(h.from, spans[p].end.Offset)
			copies = append(copies, &partitionCopy{w: b, topic: i, index: uint32(p), span: &spans[p], continues: b.since.find(t.Name) != nil})
		}
		b.header.topics = append(b.header.topics, h)
		b.trailer.topics = append(b.trailer.topics, topicEnd{t.Name, t.Incarnation, spans})
	}
	return copies, nil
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
			all = append(all, groupOffsets{name, i, slices.Repeat([]storage.Offset{-1}, len(b.topics[i].Partitions))})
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

// A partitionCopy writes one partition.
type partitionCopy struct {
	*span     // what has been written
	w         *writer
	topic     int
	index     uint32
	continues bool           // the previous backup has the topic
	target    storage.Offset // the copy ends with the first batch that reaches it
}

func (p *partitionCopy) String() string {
	return fmt.Sprintf("%s/%d", p.w.topics[p.topic].Name, p.index)
}

// begin checks that the partition can be continued, and finds its end.
func (p *partitionCopy) begin(ctx context.Context) error {
	t, source := &p.w.topics[p.topic], p.w.source
	start, end, err := source.Open(t, p.index).Bounds(ctx)
	if err != nil {
		return wrap(err, "read %v", p)
	}
	at, err := fetch.Resume(ctx, source, ext.Partition{Incarnation: t.Incarnation, Index: p.index}, p.end)
	if err != nil {
		return wrap(err, "read %v", p)
	}
	if kept := min(at.Offset, end); kept < p.end.Offset {
		return fmt.Errorf("%w: a forced recovery replaced the records of %v from offset %d, which were backed up", ErrGap, p, kept)
	}
	p.end, p.target = at, end
	return p.removed(start)
}

// removed notes that the partition has no records below start.
func (p *partitionCopy) removed(start storage.Offset) error {
	if start > p.end.Offset && p.continues {
		return fmt.Errorf("%w: offsets [%d, %d) of %v were removed before they were backed up", ErrGap, p.end.Offset, start, p)
	}
	p.start, p.end.Offset = max(p.start, start), max(p.end.Offset, start)
	return nil
}

func (p *partitionCopy) run(ctx context.Context) error {
	log := p.w.source.Open(&p.w.topics[p.topic], p.index)
	for p.end.Offset < p.target {
		got, err := p.read(ctx, log)
		switch out, _ := errors.AsType[*topic.OutOfRangeError](err); {
		case out != nil && out.Start > p.end.Offset:
			err = p.removed(out.Start)
		case errors.Is(err, topic.ErrMissedDelete):
			err = fmt.Errorf("%w: tombstones of %v after offset %d were removed before they were backed up", ErrGap, p, p.end.Offset)
		case err != nil:
			err = wrap(err, "read %v", p)
		default:
			err = p.write(got)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// read returns the next batches from any replica.
func (p *partitionCopy) read(ctx context.Context, log tap.Log) (got tap.Read, err error) {
	err = p.w.bounded(ctx, func(ctx context.Context) error {
		for pause := new(backoff.Request); ; pause.Wait(ctx, p.w.Clock, nil) {
			node, err := log.Await(ctx, p.end.Offset)
			if err != nil {
				return err
			}
			got, err = log.Read(ctx, node, p.end, readBytes)
			if err == nil || raftlog.OutcomeOf(err) == raftlog.OutcomeRefused {
				return err
			}
		}
	})
	return got, err
}

func (p *partitionCopy) write(got tap.Read) error {
	// Compaction may have removed a record in favor of one beyond the target.
	p.target = max(p.target, got.Clean)
	batches, end, err := clip(got.Batches, p.end.Offset, p.target)
	if err != nil {
		return wrap(err, "read %v", p)
	}
	p.end.Offset, p.end.Guard = end, got.Next.Guard
	return p.w.out.write(frameBatches, appendNumbers(nil, p.topic, int(p.index)), batches)
}

// clip returns the batches in data up to the first that reaches target, and their end.
// It removes the records below from, which have been deleted.
func clip(data []byte, from, target storage.Offset) (batches []byte, end storage.Offset, err error) {
	var first topic.Batch
	rest := data
	for end = from; end < target && len(rest) > 0; {
		var b topic.Batch
		if b, rest, err = topic.ReadBatch(rest); err != nil {
			return nil, 0, err
		}
		if end == from {
			first = b
		}
		end = b.BaseOffset() + storage.Offset(b.Count())
	}
	batches = data[:len(data)-len(rest)]
	if len(batches) == 0 || first.BaseOffset() >= from {
		return batches, end, nil
	}
	tail, err := batchFrom(first, from)
	return append(tail, batches[len(first.Bytes()):]...), end, err
}

// batchFrom returns a copy of b, which has no holes, without the records below from.
func batchFrom(b topic.Batch, from storage.Offset) ([]byte, error) {
	var in topic.BatchRecords
	var out topic.BatchBuilder
	out.Reset(time.UnixMilli(b.Stamp()))
	for in.Reset(b); in.Next(); {
		if in.Offset() >= from {
			out.Append(in.Record())
		}
	}
	if in.Err() != nil || b.BaseOffset()+storage.Offset(b.Count()) != from+storage.Offset(out.Count()) {
		return nil, fmt.Errorf("%w at offset %d", topic.ErrCorruptBatch, b.BaseOffset())
	}
	data := out.Build(topic.BatchInfo{Incarnation: b.Incarnation(), Codec: b.Codec()})
	binary.LittleEndian.PutUint64(data, uint64(from)) // the base offset, which is outside the checksum
	return data, nil
}
