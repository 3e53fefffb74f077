package queue

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/engine/lineage"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A redrive gives a job a new offset. A handler that changes state exactly once must still recognize it, so the job
// keeps its first offset in a header, through all further letters and redrives:
//
//	stele-first-offset: topic/queue/offset
//
// The topic is its lineage.Origin in hexadecimal, and the offset is decimal. The header names its queue, because
// another queue may take the letters as its own jobs.

// A jobSource is a queue of a topic.
type jobSource struct {
	incarnation  storage.Incarnation
	topic, queue string
}

// prefix begins the header's value for a job of s.
func (s jobSource) prefix() string {
	return fmt.Sprintf("%x/%s/", lineage.Origin(s.incarnation, s.topic), s.queue)
}

func isFirstOffset(h topic.Header) bool { return h.Key == admit.HeaderFirstOffset }

// firstOffset returns the offset that a job of s had before its first redrive, or false if it has had none.
func (s jobSource) firstOffset(r *topic.Record) (storage.Offset, bool) {
	value := lastHeader(r, admit.HeaderFirstOffset)
	if value == "" {
		return 0, false // most jobs need no prefix, which takes two hashes
	}

	number, ours := strings.CutPrefix(value, s.prefix())
	if !ours {
		return 0, false
	}

	offset, err := strconv.ParseInt(number, 10, 64)
	return storage.Offset(offset), err == nil
}

// withFirstOffset returns a job that has failed at an offset, as it is redriven. It does not change r's headers.
func (s jobSource) withFirstOffset(r topic.Record, failedAt storage.Offset) topic.Record {
	if _, has := s.firstOffset(&r); has {
		return r
	}

	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), isFirstOffset)
	r.Headers = append(r.Headers, topic.Header{Key: admit.HeaderFirstOffset, Value: fmt.Appendf(nil, "%s%d", s.prefix(), int64(failedAt))})
	return r
}

// identify completes the terms of a leased job. Its handler sees the headers that it was produced with.
func (q *Queue) identify(m *Message) {
	terms := termsOf(m)
	terms.Topic = q.topic
	terms.Queue = q.settings.Name

	terms.FirstOffset, terms.Redriven = jobSource{q.home.Incarnation, terms.Topic, terms.Queue}.firstOffset(&m.Record)
	if !terms.Redriven {
		return
	}

	if m.Headers = slices.DeleteFunc(m.Headers, isFirstOffset); len(m.Headers) == 0 {
		m.Headers = nil
	}
}
