package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// searchBytes is how much a page of browse reads in search of a key.
const searchBytes = 64 << 20

type browseIn struct {
	topicRef
	Partition *uint32 `param:"partition" help:"<number> of the partition (default: all)"`
	From      origin  `param:"from" help:"oldest <position> in each partition: start (default), end, an offset, -N for the last N, an RFC 3339 time, or a time such as '1h ago'"`
	Key       *string `param:"key,private" help:"show only the records with this <key>"`
	Newest    bool    `param:"newest" help:"list the newest first, across partitions"`
	paging
}

// An origin is where reading begins in each partition.
type origin struct{ api.Origin }

func (o *origin) UnmarshalText(text []byte) (err error) {
	o.Origin, err = api.ParseOrigin(string(text))
	return err
}

// A browser fills a page of browse.
type browser struct {
	*pager[api.Record]
	node *stele.Node
	in   browseIn
	read int // bytes
}

func (b *browser) wants(r *stele.Record) bool { return b.in.Key == nil || string(r.Key) == *b.in.Key }

// searchCost is what a record counts towards searchBytes.
func searchCost(r *stele.Record) int { return r.Size() + 64 }

func (s *Server) browse(ctx context.Context, in browseIn) (api.Page[api.Record], error) {
	b := browser{pager: newPager[api.Record](in.paging), node: s.node, in: in}
	t, err := s.node.DescribeTopic(ctx, in.Topic)
	if err != nil {
		return b.page, err
	}
	fill := b.oldestFirst
	if in.Newest {
		fill = b.newestFirst
	}
	err = fill(ctx, or(in.Partition, 0), or(in.Partition, t.Config.Partitions-1))
	if len(b.page.Items) == 0 && in.Cursor == "" && b.page.Cursor == "" {
		b.page.Note = api.UnixTimeNote(in.From.Offset)
	}
	return b.page, err
}

// oldestFirst reads the partitions in turn. Its cursor is the next partition, with ":" and an
// offset if that was begun.
func (b *browser) oldestFirst(ctx context.Context, first, last uint32) error {
	from := b.in.From.Origin
	if b.in.Cursor != "" {
		var offset stele.Offset
		switch n, _ := fmt.Sscanf(b.in.Cursor, "%d:%d", &first, &offset); {
		case n == 0 || first > last || offset < 0:
			return errCursor
		case n == 2:
			from = api.Origin{Start: stele.FromOffset(offset)}
		}
	}

	for p := first; ; p, from = p+1, b.in.From.Origin {
		more, err := b.partition(ctx, stele.TopicPartition{Topic: b.in.Topic, Partition: p}, from)
		switch {
		case err != nil && b.page.Cursor == "":
			return err
		case err != nil, more: // an error that lasts comes with the next page
			return nil
		case p == last:
			b.page.Cursor = ""
			return nil
		}
		b.page.Cursor = api.Itoa(p + 1)
	}
}

// partition adds a partition's records to the page, and reports whether that is full before its end.
func (b *browser) partition(ctx context.Context, tp stele.TopicPartition, from api.Origin) (more bool, _ error) {
	first, end, err := spanOf(ctx, b.node, tp, from)
	if err != nil {
		return false, err
	}

	err = visitRecords(ctx, b.node, tp, first, end, func(at stele.Offset, r *stele.Record) bool {
		more = b.full() || b.read >= searchBytes
		if more {
			return false
		}

		b.read += searchCost(r)
		if b.wants(r) {
			b.add(api.Record{Partition: tp.Partition, Offset: int64(at), Content: b.content(r)})
		}
		b.page.Cursor = api.Itoa(tp.Partition) + ":" + api.Itoa(at+1)
		return true
	})
	return more, err
}

// spanOf returns the offset nearest to from that a partition has, and its end.
func spanOf(ctx context.Context, node *stele.Node, tp stele.TopicPartition, from api.Origin) (first, end stele.Offset, _ error) {
	end, err := endOf(ctx, node, tp)
	if err != nil {
		return 0, 0, err
	}
	if from.Last > 0 {
		from.Start = stele.FromOffset(max(end-from.Last, 0))
	}
	reader, err := readerNear(ctx, node, tp, from.Start)
	if err != nil {
		return 0, 0, err
	}
	defer reader.Close()
	return reader.Offset(), end, nil
}

// readerNear is NewReader, but takes the nearest offset for one that is out of range.
func readerNear(ctx context.Context, node *stele.Node, tp stele.TopicPartition, from stele.Start) (*stele.Reader, error) {
	reader, err := node.NewReader(ctx, tp, from)
	if outside, ok := errors.AsType[*stele.OutOfRangeError](err); ok {
		return node.NewReader(ctx, tp, stele.FromOffset(min(max(outside.Offset, outside.Start), outside.End)))
	}
	return reader, err
}

// visitRecords calls visit for the records from first to before end, until it returns false.
// end must not be beyond the partition's.
func visitRecords(
	ctx context.Context,
	node *stele.Node,
	tp stele.TopicPartition,
	first, end stele.Offset,
	visit func(stele.Offset, *stele.Record) bool,
) error {
	if first >= end {
		return nil
	}

	reader, err := readerNear(ctx, node, tp, stele.FromOffset(first))
	if err != nil {
		return err
	}
	defer reader.Close()

	for size := 16 << 10; reader.Offset() < end; size = min(4*size, 1<<20) {
		view, err := reader.Fetch(ctx, size)
		if err != nil {
			return err
		}
		for view.Next() {
			if view.Offset() >= end || !visit(view.Offset(), view.Record()) {
				return nil
			}
		}
		if err := view.Err(); err != nil {
			return err
		}
	}
	return nil
}

// endOf returns the offset after all records that were acknowledged before.
func endOf(ctx context.Context, node *stele.Node, tp stele.TopicPartition) (stele.Offset, error) {
	reader, err := node.NewReader(ctx, tp, stele.FromEnd())
	if err != nil {
		return 0, err
	}
	defer reader.Close()
	return reader.Offset(), nil
}

func recordRow(r api.Record) []any {
	return []any{r.Partition, r.Offset, when(r.Time()), r.KeyText(), r.ValueText()}
}
