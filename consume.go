package stele

import (
	"context"

	"github.com/stelelog/stele/topic/scan"
)

// Types for reading whole topics. Package [scan] documents their fields and methods.
type (
	// TopicReader reads all partitions of some topics; see [Node.NewTopicReader].
	//
	// Methods: [scan.Reader.Close], [scan.Reader.Cursor], [scan.Reader.Records].
	TopicReader = scan.Reader
	// TopicReaderConfig configures a TopicReader.
	TopicReaderConfig = scan.Config
	// TopicRecord is a record with its topic, partition and offset.
	TopicRecord = scan.Record
	// Cursor is a TopicReader's position, as text that can be stored anywhere.
	Cursor = scan.Cursor
	// StaleCursorError refuses the cursor of a topic that was deleted and created again.
	StaleCursorError = scan.StaleCursorError
	// OffsetRange holds the start and end offsets of a partition.
	OffsetRange = scan.Range
)

// NewTopicReader returns a reader of all partitions of cfg.Topics, which must be
// closed. ctx bounds only the call. It needs cluster version 4.
//
// Errors include *InvalidError, ErrTopicNotFound, *StaleCursorError and *OutOfRangeError.
func (n *Node) NewTopicReader(ctx context.Context, cfg TopicReaderConfig) (*TopicReader, error) {
	p, err := n.serving(ctx, "Node.NewTopicReader")
	if err != nil {
		return nil, err
	}
	return withVersion(ctx, n, p, func() (*TopicReader, error) { return scan.NewReader(ctx, p.topics, cfg) })
}

// Offsets returns the range of each partition of a topic, indexed by partition. It
// includes every record acknowledged before the call, and waits for unavailable
// partitions until ctx ends. It needs cluster version 4.
func (n *Node) Offsets(ctx context.Context, topic string) ([]OffsetRange, error) {
	p, err := n.serving(ctx, "Node.Offsets")
	if err != nil {
		return nil, err
	}
	return withVersion(ctx, n, p, func() ([]OffsetRange, error) { return scan.Offsets(ctx, p.topics, topic) })
}
