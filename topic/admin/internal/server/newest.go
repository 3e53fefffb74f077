package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const (
	maxWindow   = 8192    // records that a tail reads at once
	heldBytes   = 4 << 10 // of a record that a tail holds; a larger one is read again for the page
	tailsAtOnce = 32      // that open together
)

// A tail reads a partition backwards. Logs are read forwards, so it does that in windows that grow.
type tail struct {
	stele.TopicPartition
	first, end stele.Offset // of what is to be listed
	unread     stele.Offset // the end of the next window
	window     stele.Offset
	found      []found // wanted and not yet listed, the oldest first
	oldest     int64   // the timestamp of the oldest record read
}

type found struct {
	offset  stele.Offset
	content api.Content // only its timestamp, if size exceeds heldBytes
	size    int
}

// listed returns the offset from which the tail has nothing more to list.
func (t *tail) listed() stele.Offset {
	if len(t.found) > 0 {
		return t.found[len(t.found)-1].offset + 1
	}
	return t.unread
}

func (t *tail) done() bool { return t.listed() <= t.first }

// front returns the newest timestamp that the tail can be expected to list.
func (t *tail) front() int64 {
	if len(t.found) > 0 {
		return t.found[len(t.found)-1].content.Timestamp
	}
	return t.oldest
}

// newestFirst merges the partitions by their timestamps, each from its end. Its cursor has
// "partition:offset" for each partition that was begun.
func (b *browser) newestFirst(ctx context.Context, first, last uint32) error {
	begun := map[uint32]stele.Offset{}
	for pair := range strings.FieldsFuncSeq(b.in.Cursor, func(r rune) bool { return r == ',' }) {
		var p uint32
		var offset stele.Offset
		if _, err := fmt.Sscanf(pair, "%d:%d", &p, &offset); err != nil || offset < 0 {
			return errCursor
		}
		begun[p] = offset
	}

	tails, err := b.openTails(ctx, first, last, begun)
	if err != nil {
		return err
	}

	for open := slices.Clone(tails); ; {
		open = slices.DeleteFunc(open, (*tail).done)
		if len(open) == 0 {
			return nil
		}
		if b.full() || b.read >= searchBytes {
			b.page.Cursor = cursorOf(tails)
			return nil
		}

		newest := slices.MaxFunc(open, func(x, y *tail) int { return cmp.Compare(x.front(), y.front()) })
		if err := b.advance(ctx, newest); err != nil {
			return err
		}
	}
}

// openTails opens the partitions from first to last, tailsAtOnce at a time. begun holds the cursor's offsets.
func (b *browser) openTails(ctx context.Context, first, last uint32, begun map[uint32]stele.Offset) ([]*tail, error) {
	tails := make([]*tail, last-first+1)
	for i := range tails {
		tails[i] = &tail{
			TopicPartition: stele.TopicPartition{Topic: b.in.Topic, Partition: first + uint32(i)},
			window:         1,
			oldest:         math.MaxInt64,
		}
	}

	for some := range slices.Chunk(tails, tailsAtOnce) {
		failures := make([]error, len(some))
		var opening sync.WaitGroup
		for i, t := range some {
			opening.Go(func() { failures[i] = b.open(ctx, t, begun) })
		}
		opening.Wait()
		if err := cmp.Or(failures...); err != nil {
			return nil, err
		}
	}
	return tails, nil
}

func cursorOf(tails []*tail) string {
	var pairs []string
	for _, t := range tails {
		if t.listed() < t.end {
			pairs = append(pairs, api.Itoa(t.Partition)+":"+api.Itoa(t.listed()))
		}
	}
	return strings.Join(pairs, ",")
}

// open finds a tail's offsets and reads its first window, which does not count as searching.
func (b *browser) open(ctx context.Context, t *tail, begun map[uint32]stele.Offset) (err error) {
	t.first, t.end, err = spanOf(ctx, b.node, t.TopicPartition, b.in.From.Origin)
	if err != nil {
		return err
	}
	t.unread = t.end
	if offset, ok := begun[t.Partition]; ok {
		t.unread = min(offset, t.end)
	}
	_, err = b.readWindow(ctx, t)
	return err
}

// advance lists a tail's next record, or else reads its next window.
func (b *browser) advance(ctx context.Context, t *tail) error {
	if len(t.found) == 0 {
		cost, err := b.readWindow(ctx, t)
		b.read += cost
		return err
	}

	f := t.found[len(t.found)-1]
	t.found = t.found[:len(t.found)-1]
	record := api.Record{Partition: t.Partition, Offset: int64(f.offset), Content: f.content}
	if f.size <= heldBytes {
		b.size += f.size
		b.add(record)
		return nil
	}

	// The record was too large to keep from the window, so it is read again.
	return visitRecords(ctx, b.node, t.TopicPartition, f.offset, f.offset+1, func(_ stele.Offset, r *stele.Record) bool {
		record.Content = b.content(r)
		b.add(record)
		return false
	})
}

// readWindow reads the records before those that a tail has read, and returns their searchCost.
func (b *browser) readWindow(ctx context.Context, t *tail) (cost int, _ error) {
	from := max(t.unread-t.window, t.first)
	n := 0
	oldest := t.oldest
	err := visitRecords(ctx, b.node, t.TopicPartition, from, t.unread, func(at stele.Offset, r *stele.Record) bool {
		if n == 0 {
			oldest = r.Timestamp.UnixMilli()
		}
		n++
		cost += searchCost(r)

		if b.wants(r) {
			content, size := api.ContentOf(r, int(b.MaxBytes))
			if size > heldBytes {
				content = api.Content{Timestamp: content.Timestamp}
			}
			t.found = append(t.found, found{at, content, size})
		}
		return n <= maxWindow
	})

	if n > maxWindow { // it grew in a hole that compaction left
		t.found = nil
		t.window = t.window / 2
		return 0, err
	}

	t.unread = min(from, t.unread)
	t.oldest = oldest
	if n <= maxWindow/2 {
		t.window = min(2*t.window, t.end+1)
	}
	return cost, err
}
