package fanout

import (
	"time"

	entry "github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/feature/deliver/deadletter"
	"github.com/stelelog/stele/internal/feature/fanout/fanstate"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// batchMargin exceeds a batch's header and clause plus one record's framing, in bytes.
const batchMargin = 256

// A batch holds the next records for a child. It has none if they were all redriven dead letters.
type batch struct {
	data    []byte
	records int
	next    storage.Offset // in the parent, after the records
	wait    time.Duration  // if positive, nothing is due yet
}

// An encoder holds the reusable buffers for building a batch.
type encoder struct {
	in  topic.BatchRecords
	out entry.Builder
}

// read merges the parent's due batches from an offset. The first sets the codec, and is split only
// if it was written under a higher limit of the transport.
func (s *sender) read(from, end storage.Offset, maxBytes int) (batch, error) {
	now, confirmed := s.env.Time.Read()
	if !confirmed && s.link.Delay > 0 {
		return batch{}, clustertime.ErrUnknown
	}

	data, err := s.leader.Fetch(from, min(s.readBytes, maxBytes))
	if err != nil {
		return batch{}, err
	}
	source, rest, err := topic.ReadBatch(data)
	if err != nil {
		return batch{}, err
	}

	at := fanstate.Moment{
		Wall:      time.UnixMilli(now.Cutoff(s.link.Delay)).Add(s.link.Delay),
		Monotonic: time.Now(),
		End:       end,
	}
	if wait := s.schedule.Wait(source.BaseOffset(), source.Stamp(), at); wait > 0 {
		s.readBytes = minRead
		return batch{wait: wait}, nil
	}

	e := s.encoders.Get().(*encoder)
	e.out.Reset(time.Time{}) // the child stamps the batch
	info := entry.Info{Incarnation: s.link.Child, Codec: source.Codec()}
	limit := min(int(s.describe(s.link.Parent).Config.MaxBatchBytes), maxBytes)
	firstLimit := 2 * entry.MaxSize
	if !entry.Of(source.Bytes()).Fits(s.env.Admit.Limit) {
		firstLimit = maxBytes
	}

	next, whole := e.add(source, from, firstLimit)
	for whole && len(rest) > 0 {
		if source, rest, err = topic.ReadBatch(rest); err != nil {
			return batch{}, err
		}
		if s.schedule.Wait(source.BaseOffset(), source.Stamp(), at) > 0 {
			break
		}
		next, whole = e.add(source, next, limit)
	}

	s.readBytes = max(min(2*(len(data)-len(rest)), topic.TargetBatchSize), minRead)
	if e.out.Size() <= topic.TargetBatchSize {
		defer s.encoders.Put(e)
	}
	return batch{data: e.out.Build(info), records: e.out.Count(), next: next}, e.in.Err()
}

// add appends the records of source from an offset while the batch stays within limit
// bytes, which its first record may exceed. It returns the offset to continue at, and whether all of them fit.
func (e *encoder) add(source topic.Batch, from storage.Offset, limit int) (next storage.Offset, whole bool) {
	for e.in.Reset(source); e.in.Next(); {
		if e.in.Offset() < from {
			continue
		}
		if deadletter.IsRedriven(e.in.Record()) {
			continue // it is for a queue of the parent, and a queue of the child may have the same name
		}
		if e.out.Count() > 0 && e.out.Size()+e.in.Record().Size()+batchMargin > limit {
			return e.in.Offset(), false
		}
		e.out.Append(e.in.Record())
	}
	return source.BaseOffset() + storage.Offset(source.Count()), e.in.Err() == nil
}
