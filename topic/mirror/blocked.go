package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// What the destination has not taken would cross the link again at each attempt, perhaps for days. So a stream first
// finds out cheaply whether the cause has passed.

// maxKept bounds the refused records that the streams of a mirror keep, in bytes.
const maxKept = 32 << 20

var errNotTaken = errors.New("the destination takes no records")

// A recordError says why the destination does not take a record.
type recordError struct {
	offset storage.Offset
	record record.Record // as it was checked; it owns its bytes
	err    error
}

func newRecordError(offset storage.Offset, r record.Record, err error) *recordError {
	return &recordError{offset, batch.CloneRecord(r), err}
}

func (e *recordError) Error() string {
	return fmt.Sprintf("the record at offset %d: %v", e.offset, e.err)
}
func (e *recordError) Unwrap() error { return e.err }

// stillBlocked returns an error if the next request would fail as the last one has.
func (s *stream) stillBlocked(ctx context.Context) error {
	if err := s.stillRefused(ctx); err != nil {
		return err
	}

	if home := s.partition(s.stored.Home); s.notTaken && home.TakesReports() {
		if err := home.Probe(ctx); err != nil {
			return fmt.Errorf("%w: %w", errNotTaken, err)
		}
	}
	s.notTaken = false
	return nil
}

// keepRefused keeps the record at which a read has stopped, if err names one and there is room for it.
func (s *stream) keepRefused(err error) {
	refused, ok := errors.AsType[*recordError](err)
	if !ok {
		return
	}

	s.refused = refused
	s.refusedAt = s.at
	if s.kept.Add(int64(refused.record.Size())) > maxKept {
		s.dropRefused()
	}
}

func (s *stream) dropRefused() {
	if s.refused != nil {
		s.kept.Add(-int64(s.refused.record.Size()))
		s.refused = nil
	}
}

// stillRefused returns an error if the kept record is still the next one, and the destination still refuses it.
func (s *stream) stillRefused(ctx context.Context) error {
	kept := s.refused
	if kept == nil || s.refusedAt.Mark != s.at.Mark {
		s.dropRefused()
		return nil
	}

	destination, err := s.to.current()
	if err != nil {
		return err
	}
	refusal := kept.err
	if !errors.Is(refusal, errCircle) { // no setting ends that
		refusal = s.to.env.Admit.Check(ctx, &destination, kept.record)
	}
	if refusal == nil {
		s.dropRefused()
		return nil
	}

	// It may have been deleted or compacted away, as the problem advises.
	found, err := s.fingerprintAt(ctx, kept.offset)
	if err != nil {
		return err
	}
	if found != batch.Fingerprint(&kept.record) {
		s.dropRefused()
		return nil
	}
	return &recordError{kept.offset, kept.record, refusal}
}
