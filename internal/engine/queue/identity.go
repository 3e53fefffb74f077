package queue

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A redrive gives a job a new offset. A handler that changes state exactly once must still recognize it, so the job
// keeps its first offset in a header, through all further letters and redrives:
//
//	stele-first-offset: queue/offset, in decimal
//
// It names the queue, because another queue may take the letters as its own jobs.

func isFirstOffset(h topic.Header) bool { return h.Key == admit.HeaderFirstOffset }

// firstOffset returns the offset that a job of a queue had before its first redrive, or false if it has had none.
func firstOffset(r *topic.Record, queue string) (storage.Offset, bool) {
	number, ours := strings.CutPrefix(lastHeader(r, admit.HeaderFirstOffset), queue+"/")
	if !ours {
		return 0, false
	}

	offset, err := strconv.ParseInt(number, 10, 64)
	return storage.Offset(offset), err == nil
}

// withFirstOffset returns a job that has failed at an offset, as it is redriven. It does not change r's headers.
func withFirstOffset(r topic.Record, queue string, failedAt storage.Offset) topic.Record {
	if _, has := firstOffset(&r, queue); has {
		return r
	}

	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), isFirstOffset)
	r.Headers = append(r.Headers, topic.Header{Key: admit.HeaderFirstOffset, Value: fmt.Appendf(nil, "%s/%d", queue, int64(failedAt))})
	return r
}

// identify completes the terms of a leased job. Its handler sees the headers that it was produced with.
func (q *Queue) identify(m *Message) {
	terms := termsOf(m)
	terms.Topic = q.topic
	terms.Queue = q.settings.Name

	terms.FirstOffset, terms.Redriven = firstOffset(&m.Record, terms.Queue)
	if terms.Redriven {
		m.Headers = slices.DeleteFunc(m.Headers, isFirstOffset)
	}
}
