package mirrorstate

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/text/enum"
	"github.com/stelelog/stele/internal/text/quote"
)

const (
	// silentAfter is the silence that shows a sender to be away: it has missed two reports.
	silentAfter = 25 * time.Minute
	// goneAfter is the silence after which a stream's last report no longer counts. It exceeds the age of the contacts
	// with which a new leader starts.
	goneAfter = 2 * saveEvery
)

// replaced is a Reason that only a leader gives: another topic has begun under the stream's name since its last report.
const replaced Reason = math.MaxUint8

// Word returns the stable name of a reason, or "" if the stream has not stopped.
func (r Reason) Word() string {
	switch {
	case r == replaced:
		return ""
	case r > Circle:
		return Refused.Word()
	}
	return enum.Name(r, "%d", "", "stalled", "refused", "record_refused", "diverged", "missed_delete", "lost_keys", "circle")
}

// severity is highest for the reasons that do not pass without a person.
func (r Reason) severity() int {
	switch r {
	case Running, replaced:
		return 0
	case Stalled:
		return 1
	}
	return 2
}

// A Source sums up the streams that have one name. Its times are in Unix ms.
type Source struct {
	Name     string
	Contact  int64
	Delivery int64 // 0 if no record has arrived
	Lost     uint64

	// These leave out the streams that were replaced.
	Lag      int64 // of the streams that know theirs
	LagKnown bool  // all of them do
	Reason   Reason
	Detail   string // safe to print

	Streams []SourceStream // sorted
}

// A SourceStream is a stream, and what is known about its sender.
type SourceStream struct {
	Stream
	Contact int64  // its last report, request or delivery, in Unix ms
	Lag     int64  // as of its last report, or LagUnknown
	Reason  Reason // Running if it was replaced
	Detail  string // safe to print
	// Replaced says that the source now sends another topic, as it does after it was wiped or restored.
	Replaced bool
}

// sourcesOf groups sorted streams by name.
func sourcesOf(streams []Stream, reports map[ID]Report) (all []Source) {
	for len(streams) > 0 {
		var same []SourceStream
		for _, s := range streams {
			if s.Name != streams[0].Name {
				break
			}
			same = append(same, describeStream(s, reports[s.ID()]))
		}

		streams = streams[len(same):]
		markReplaced(same)
		all = append(all, sum(same))
	}
	return all
}

func describeStream(s Stream, r Report) SourceStream {
	if r == (Report{}) {
		r.Lag = LagUnknown
	}

	described := SourceStream{
		Stream:   s,
		Contact:  max(r.Contact, s.Active),
		Lag:      r.Lag,
		Replaced: r.Reason == replaced,
	}
	if r.Reason.Word() != "" {
		described.Reason = r.Reason
		described.Detail = quote.Terminal(r.Detail)
	}
	return described
}

// markReplaced decides which streams of one name are in use. Several topics may be, so an older contact alone proves nothing.
func markReplaced(streams []SourceStream) {
	newest := streams[0]
	for _, s := range streams {
		if s.Contact > newest.Contact || (s.Contact == newest.Contact && newest.Replaced) {
			newest = s
		}
	}

	for i := range streams {
		s := &streams[i]
		gone := newest.Contact-s.Contact > goneAfter.Milliseconds()
		s.Replaced = s.Source.Incarnation != newest.Source.Incarnation && (s.Replaced || gone)
		if s.Replaced {
			s.Lag = LagUnknown
			s.Reason = Running
			s.Detail = ""
		}
	}
}

func sum(streams []SourceStream) Source {
	source := Source{
		Name:     streams[0].Name,
		LagKnown: true,
		Streams:  streams,
	}
	for _, s := range streams {
		source.Contact = max(source.Contact, s.Contact)
		source.Lost += s.Mark.Lost
		if s.Mark.Fingerprint != 0 { // otherwise Active is when it was opened
			source.Delivery = max(source.Delivery, s.Active)
		}

		if s.Lag != LagUnknown {
			source.Lag += min(s.Lag, math.MaxInt64-source.Lag) // a sender may claim any lag
		} else if !s.Replaced {
			source.LagKnown = false
		}

		if s.Reason.severity() > source.Reason.severity() {
			source.Reason = s.Reason
			source.Detail = s.Detail
		}
	}
	return source
}

// IsSilent reports whether the source has missed its last reports.
func (s Source) IsSilent(now time.Time) bool { return now.Sub(time.UnixMilli(s.Contact)) > silentAfter }

// SortWorstFirst puts the sources that have stopped first, then those that are silent for longest, and then those that lag most.
func SortWorstFirst(all []Source, now time.Time) {
	// The contacts of the others differ only by chance.
	silence := func(s Source) int64 {
		if s.IsSilent(now) {
			return now.UnixMilli() - s.Contact
		}
		return 0
	}

	slices.SortStableFunc(all, func(a, b Source) int {
		return cmp.Or(
			cmp.Compare(b.Reason.severity(), a.Reason.severity()),
			cmp.Compare(silence(b), silence(a)),
			cmp.Compare(b.Lag, a.Lag),
		)
	})
}
