package mirrorstate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A mark describes only the last record that was copied, which a restored source may lack. From cluster version 11, its
// sender can ask the home of a stream whether it has an earlier record from the same name. The request must be signed.
//
//	request   version (1) | 14 (search) | fingerprint
//	response  verdict (1)
//
// A partition that lacks the record, and may have removed it, responds with the error wire.ErrTrimmed instead.
//
// No index has fingerprints, so the leader reads its log backwards, in ranges that double. Each request reads a bounded
// part. The leader remembers how far it has come, because a sender may have no right to learn the partition's offsets.

const (
	// firstRange is how many of the newest offsets a search reads first.
	firstRange = 1024
	// A request reads the log at most readsPerSearch times, for about searchBytes each.
	readsPerSearch = 8
	searchBytes    = 1 << 20
	// maxSearches bounds the unfinished searches that a leader remembers.
	maxSearches = MaxStreams
)

// A verdict is the state of a search. The values are on the wire.
type verdict uint8

const (
	undecided verdict = 0 // the sender must ask again
	present   verdict = 1
	absent    verdict = 2
)

// errMayBeRemoved is also read by the operator of a sender that does not recognize it.
var errMayBeRemoved = fmt.Errorf("mirror: the destination cannot tell whether it has had the records of a restored source: %w", wire.ErrTrimmed)

// A searchKey says who searches for what.
type searchKey struct {
	stream      ID
	fingerprint uint64
}

// A search has read the offsets from to up to end. It is now at next, in the range from from up to to.
type search struct {
	from, next, to, end storage.Offset
}

// advance returns the search at its next unread offset, or false if a log that begins at start has none.
func (s search) advance(start storage.Offset) (_ search, ok bool) {
	if s.next >= s.to {
		s.to = s.from
		s.from -= max(s.end-s.from, firstRange)
		s.next = s.from
	}
	s.next = max(s.next, start)
	return s, s.next < s.to
}

func encodeSearch(fingerprint uint64) []byte {
	return codec.AppendUvarints(begin(opSearch), fingerprint)
}

// Has reports whether the partition has a record with a fingerprint that came from the name of r.Sender. It reports
// false if that stream is not open in the partition, or if the cluster is below version 11.
//
// If the record is not there, and retention or compaction may have removed it, the error matches wire.ErrTrimmed.
func (r Remote) Has(ctx context.Context, fingerprint uint64) (bool, error) {
	if !r.TakesReports() {
		return false, nil
	}

	for {
		response, err := r.Host.Call(ctx, r.request(encodeSearch(fingerprint)))
		if err != nil {
			return false, err
		}

		d := codec.NewDecoder(response, errMalformed)
		v := verdict(d.UvarintMax(uint64(absent)))
		if err := d.End(); err != nil || v != undecided {
			return v == present, err
		}
	}
}

func (s *Server) serveSearch(ctx context.Context, d *codec.Decoder, sender Stream) ([]byte, error) {
	key := searchKey{sender.ID(), d.Uvarint()}
	if err := d.End(); err != nil {
		return nil, err
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	// A partition without streams keeps no Server, so each request would start over.
	if !find(s.leader, key.stream).Open {
		return []byte{byte(absent)}, nil
	}

	for range readsPerSearch {
		if v, err := s.searchOn(key, sender.Name); err != nil || v != undecided {
			return []byte{byte(v)}, err
		}
	}
	return []byte{byte(undecided)}, nil
}

// searchOn continues a search by one read.
func (s *Server) searchOn(key searchKey, name string) (v verdict, _ error) {
	start, end, err := s.leader.Bounds()
	if err != nil {
		return undecided, err
	}

	s.mu.Lock()
	at, begun := s.searches[key]
	s.mu.Unlock()
	if !begun {
		at = search{from: end, next: end, to: end, end: end}
	}

	at, ok := at.advance(start)
	if !ok {
		s.noteSearch(key, at, absent)
		return absent, s.checkComplete(start)
	}

	batches, err := s.leader.Fetch(at.next, searchBytes)
	if _, trimmed := errors.AsType[*record.OutOfRangeError](err); trimmed {
		return undecided, nil // retention has just moved the start, where the next read begins
	}
	if err != nil {
		return undecided, err
	}

	at.next = at.to // if compaction has left no record
	err = s.scan(batches, func(offset storage.Offset, fingerprint uint64, headers []record.Header) {
		at.next = offset + 1
		if fingerprint == key.fingerprint && cameFrom(headers, name) {
			v = present
		}
	})
	if err != nil {
		return undecided, err
	}

	s.noteSearch(key, at, v)
	return v, nil
}

// checkComplete returns errMayBeRemoved unless a log that begins at start still has every record that it was given.
func (s *Server) checkComplete(start storage.Offset) error {
	if start > 0 {
		return errMayBeRemoved
	}

	t, err := s.env.Meta.TopicByIncarnation(s.leader.Partition().Incarnation)
	if err == nil && t.HasGaps() {
		return errMayBeRemoved
	}
	return err
}

// noteSearch remembers an unfinished search, and drops a finished one.
func (s *Server) noteSearch(key searchKey, at search, v verdict) {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.searches, key)
	if v != undecided {
		return
	}

	// So many can only have been abandoned. The others start over.
	if len(s.searches) >= maxSearches {
		clear(s.searches)
	}
	s.searches[key] = at
}

func cameFrom(headers []record.Header, name string) bool {
	return slices.ContainsFunc(headers, func(h record.Header) bool { return h.Key == SourceHeader && string(h.Value) == name })
}
