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
	Partition *uint32  `param:"partition" help:"<number> of the partition (default: all, in turn)"`
	From      position `param:"from" help:"<position> in each partition: start (default), end, an offset or an RFC 3339 time"`
	Key       *string  `param:"key,private" help:"show only the records with this <key>"`
	paging
}

// A browser fills a page of browse.
type browser struct {
	*pager[api.Record]
	key  *string
	read int // bytes
}

// browse reads the partitions in turn. Its cursor is the next partition, with ":" and an offset if
// that was begun.
func (s *Server) browse(ctx context.Context, in browseIn) (api.Page[api.Record], error) {
	b := browser{pager: newPager[api.Record](in.paging), key: in.Key}
	t, err := s.node.DescribeTopic(ctx, in.Topic)
	if err != nil {
		return b.page, err
	}
	first, last, from := or(in.Partition, 0), or(in.Partition, t.Config.Partitions-1), in.From.Start
	if in.Cursor != "" {
		var offset stele.Offset
		switch n, _ := fmt.Sscanf(in.Cursor, "%d:%d", &first, &offset); {
		case n == 0 || first > last || offset < 0:
			return b.page, errCursor
		case n == 2:
			from = stele.FromOffset(offset)
		}
	}
	for p := first; ; p, from = p+1, in.From.Start {
		more, err := b.partition(ctx, s.node, stele.TopicPartition{Topic: in.Topic, Partition: p}, from)
		switch {
		case err != nil && b.page.Cursor == "":
			return b.page, err
		case err != nil, more: // an error that lasts comes with the next page
			return b.page, nil
		case p == last:
			b.page.Cursor = ""
			return b.page, nil
		}
		b.page.Cursor = api.Itoa(p + 1)
	}
}

// partition adds a partition's records to the page, and reports whether that is full before its end.
func (b *browser) partition(ctx context.Context, node *stele.Node, tp stele.TopicPartition, from stele.Start) (more bool, _ error) {
	end, err := endOf(ctx, node, tp)
	if err != nil {
		return false, err
	}
	reader, err := node.NewReader(ctx, tp, from)
	if outside, ok := errors.AsType[*stele.OutOfRangeError](err); ok {
		reader, err = node.NewReader(ctx, tp, stele.FromOffset(min(max(outside.Offset, outside.Start), outside.End)))
	}
	if err != nil {
		return false, err
	}
	defer reader.Close()
	for next := reader.Offset(); next < end; {
		view, err := reader.Fetch(ctx, 1<<20)
		if err != nil {
			return false, err
		}
		for next < end && view.Next() {
			if b.full() || b.read >= searchBytes {
				return true, nil
			}
			r := view.Record()
			b.read += r.Size() + 64
			if b.key == nil || string(r.Key) == *b.key {
				b.add(api.Record{Partition: tp.Partition, Offset: int64(view.Offset()), Content: b.content(r)})
			}
			next = view.Offset() + 1
			b.page.Cursor = api.Itoa(tp.Partition) + ":" + api.Itoa(next)
		}
		if err := view.Err(); err != nil {
			return false, err
		}
	}
	return false, nil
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
