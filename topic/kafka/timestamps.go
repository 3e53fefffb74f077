package kafka

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/access/tap"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// Record timestamps are in any order, and logs have no index of them. A search reads the
// batches, whose headers have their highest timestamp, and the listener remembers the highest
// of each span that it has read. A search that times out thus continues where it was when the
// client repeats it.
const (
	scanBytes = 256 << 10 // read at a time
	// earlyScanBytes bounds what one request reads of records that were appended more than
	// maxClockLead before the time it seeks. Only a timestamp from the future matches there.
	earlyScanBytes = 1 << 30
	maxClockLead   = time.Minute

	maxSpans   = 256 // of a partition
	maxIndexed = 2048
)

// A span is a range of offsets without a timestamp above newest.
type span struct {
	from, to storage.Offset
	newest   int64
}

// A timeIndex holds the spans that searches have read. The zero value is ready to use.
type timeIndex struct {
	mu    sync.Mutex
	spans map[ext.Partition][]span // sorted and disjoint
}

// after returns the index of the first span that ends after an offset.
func after(spans []span, at storage.Offset) int {
	i, _ := slices.BinarySearchFunc(spans, at+1, func(s span, to storage.Offset) int { return cmp.Compare(s.to, to) })
	return i
}

// skip returns the first offset from at on that may have a timestamp of target or later, and
// whether it has been read before.
func (x *timeIndex) skip(p ext.Partition, at storage.Offset, target int64) (_ storage.Offset, known bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	spans := x.spans[p]
	for _, s := range spans[after(spans, at):] {
		if s.from > at || s.newest >= target {
			return at, s.from <= at
		}
		at = s.to
	}
	return at, false
}

// floor returns a timestamp that a record from at on had, and no known one exceeds.
func (x *timeIndex) floor(p ext.Partition, at storage.Offset) int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	newest := int64(math.MinInt64)
	for _, s := range x.spans[p] {
		if s.from >= at {
			newest = max(newest, s.newest)
		}
	}
	return newest
}

// add remembers the first part of s that is new.
func (x *timeIndex) add(p ext.Partition, s span, start storage.Offset) {
	x.mu.Lock()
	defer x.mu.Unlock()
	spans, known := x.spans[p]
	if x.spans == nil || (!known && len(x.spans) >= maxIndexed) {
		x.spans = map[ext.Partition][]span{}
	}

	spans = slices.Delete(spans, 0, after(spans, start))
	i := after(spans, s.from)
	for ; i < len(spans) && spans[i].from <= s.from; i++ {
		s.from = spans[i].to
	}
	if i < len(spans) {
		s.to = min(s.to, spans[i].from)
	}
	if s.from < s.to {
		spans = slices.Insert(spans, i, s)
	}
	x.spans[p] = thin(spans)
}

// thin enforces maxSpans by joining the shortest neighbors, or else dropping the first span.
func thin(spans []span) []span {
	if len(spans) <= maxSpans {
		return spans
	}

	best := 0
	length := storage.Offset(math.MaxInt64)
	for i := range len(spans) - 1 {
		if n := spans[i+1].to - spans[i].from; spans[i].to == spans[i+1].from && n < length {
			best = i
			length = n
		}
	}

	s := spans[best]
	next := &spans[best+1]
	if s.to == next.from {
		next.from = s.from
		next.newest = max(s.newest, next.newest)
	}
	return slices.Delete(spans, best, best+1)
}

// A match is a record that a search has found. Its offset is negative if there is none.
type match struct {
	offset    storage.Offset
	timestamp int64
}

var noMatch = match{-1, -1}

// A timeSearch searches the records of a partition in [start, end).
type timeSearch struct {
	index       *timeIndex
	early       *atomic.Int64 // bytes that the request has read; see earlyScanBytes
	partition   ext.Partition
	log         tap.Log
	start, end  storage.Offset
	appendTimes bool // are the timestamps
}

// first returns the first record with a timestamp of target or later.
func (s *timeSearch) first(ctx context.Context, target int64) (found match, err error) {
	since := time.UnixMilli(target)
	from := s.start
	if !s.appendTimes {
		since = since.Add(-maxClockLead)
	}
	likely, err := s.log.Locate(ctx, tap.Start(topic.FromTime(since)))
	if err != nil {
		return noMatch, err
	}
	if s.appendTimes {
		from = likely.Offset
	}

	found = noMatch
	err = s.scan(ctx, from, likely.Offset, &target, func(m match) bool {
		found = m
		return false
	})
	return found, err
}

// newest returns the first record with the highest timestamp.
func (s *timeSearch) newest(ctx context.Context) (found match, err error) {
	// The first floor is too high if compaction has removed its record.
	floors := []int64{s.index.floor(s.partition, s.start), math.MinInt64}
	if s.appendTimes {
		floors = floors[1:]
	}
	for _, floor := range floors {
		found = noMatch
		err = s.scan(ctx, s.start, s.start, &floor, func(m match) bool {
			found = m
			floor = m.timestamp + 1
			return m.timestamp < math.MaxInt64
		})
		if err != nil || found != noMatch {
			break
		}
	}
	return found, err
}

// scan calls visit for each record from at on whose timestamp is *floor or later, until it
// returns false. It may skip to likely.
func (s *timeSearch) scan(ctx context.Context, at, likely storage.Offset, floor *int64, visit func(match) bool) error {
	for more := true; more; {
		known := false
		if !s.appendTimes {
			at, known = s.index.skip(s.partition, at, *floor)
		}
		if at >= s.end {
			break
		}

		early := at < likely && !known
		if early && s.early.Load() >= earlyScanBytes {
			at = likely
			continue
		}

		node, err := s.log.Await(ctx, at)
		if err != nil {
			return err
		}
		read, err := s.log.Read(ctx, node, ext.Position{Mark: ext.Mark{Offset: at}}, scanBytes)
		if err != nil {
			return errElsewhere // even if retention has just removed it, the client should ask again
		}
		if early {
			s.early.Add(int64(len(read.Batches)))
		}

		if more, err = s.examine(read, at, floor, visit); err != nil {
			return refuse(errStorage, "%v", err)
		}
		at = read.Next.Offset
	}
	return nil
}

// examine is one step of scan.
func (s *timeSearch) examine(read tap.Read, at storage.Offset, floor *int64, visit func(match) bool) (more bool, err error) {
	seen := span{at, read.Next.Offset, math.MinInt64}
	more = true
	var records topic.BatchRecords
	for rest := read.Batches; len(rest) > 0; {
		var b topic.Batch
		if b, rest, err = topic.ReadBatch(rest); err != nil {
			return false, err
		}

		newest := b.MaxTimestamp()
		seen.newest = max(seen.newest, newest)
		if s.appendTimes {
			newest = b.Stamp()
		}
		if !more || newest < *floor {
			continue
		}

		for records.Reset(b); more && records.Next(); {
			m := match{records.Offset(), newest}
			if !s.appendTimes {
				m.timestamp = records.Record().Timestamp.UnixMilli()
			}
			if m.offset >= at && m.offset < s.end && m.timestamp >= *floor {
				more = visit(m)
			}
		}
		if err := records.Err(); err != nil {
			return false, err
		}
	}

	s.index.add(s.partition, seen, s.start)
	return more, nil
}
