// Package deadletter defines the dead letters of queues and consumer groups: copies of failed records
// whose headers say where they came from.
package deadletter

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// The keys of the headers.
const (
	Topic     = "stele-topic"
	Queue     = "stele-queue"
	Group     = "stele-group"
	Partition = "stele-partition"
	Offset    = "stele-offset"
	Attempts  = "stele-attempts"
	Reason    = "stele-reason"
	Error     = "stele-error"
	Redrive   = admit.HeaderRedrive
)

// ErrPermanent matches the error of a handler whose record is not to be retried.
var ErrPermanent = errors.New("permanent failure")

// A Postponement is the error of a handler that chooses the time of the next attempt.
type Postponement interface {
	error
	// Postpone returns the delay, and whether the attempt is not to count.
	Postpone() (delay time.Duration, snooze bool)
	// Shortened returns a warning if the handler asked for a longer delay, and otherwise nil.
	Shortened() error
}

// IsRedriven reports whether r is a dead letter that was sent back, or the library's copy of one.
func IsRedriven(r *record.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h record.Header) bool { return h.Key == Redrive })
}

// SkipsRedriven reports whether the consumers of t pass over the records that IsRedriven selects. Those of a
// compacted topic do not, because such a record may have replaced the original. It has one only if it was
// compacted after the redrive, or was a child topic or a mirror's destination up to release 0.12.0.
func SkipsRedriven(t *metastore.Topic) bool { return !t.HasGaps() }

// An Origin describes the failure of a record.
type Origin struct {
	record.TopicPartition
	Offset       storage.Offset
	Queue, Group string // one of them is set
	Attempts     int
	Rejected     bool   // given up before its attempts were exhausted
	Cause        string // the handler's error, if any
}

// Strip returns r with a copy of its headers, less those of this package.
func Strip(r record.Record) record.Record {
	r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h record.Header) bool {
		switch h.Key {
		case Topic, Queue, Group, Partition, Offset, Attempts, Reason, Error, Redrive:
			return true
		}
		return false
	})
	return r
}

// New returns the dead letter for r. It goes without headers that would take it above limit bytes.
func New(r record.Record, from Origin, limit int) record.Record {
	r = Strip(r)
	letter := r
	add := func(key, value string) {
		if value != "" {
			letter.Headers = append(letter.Headers, record.Header{Key: key, Value: []byte(value)})
		}
	}

	reason := "exhausted"
	if from.Rejected {
		reason = "rejected"
	}

	add(Topic, from.Topic)
	add(Queue, from.Queue)
	add(Group, from.Group)
	add(Partition, fmt.Sprint(from.Partition))
	add(Offset, fmt.Sprint(int64(from.Offset)))
	add(Attempts, fmt.Sprint(from.Attempts))
	add(Reason, reason)
	add(Error, from.Cause)

	// A redrive needs the headers above, but can do without the job's era.
	if letter.Size() > limit {
		letter.Headers = slices.DeleteFunc(slices.Clone(letter.Headers), ident.IsHeader)
	}
	if letter.Size() > limit {
		ident.Hide(&r)
		return r
	}
	return letter
}

// Cause returns the text of err as valid UTF-8 of a bounded length.
func Cause(err error) string {
	text := err.Error()
	return strings.ToValidUTF8(text[:min(len(text), queuestate.MaxCause)], "")
}
