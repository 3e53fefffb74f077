// Package messageid is the state machine of feature ext.MessageIDs: the message IDs that a
// partition has appended within its topic's window.
//
// A record carries its ID in its last header, and its batch carries [Terms] in an optional header
// field. A batch is appended whole or not at all. If any of its IDs cannot be appended, it is
// refused with one [Result] per record, and the leader proposes the remaining records again. Such
// batches have no producer: their IDs make a resend harmless.
//
// # Added partitions
//
// A record's partition depends on the number of partitions. After a topic has grown, a
// producer first sends a probe to each partition that the record mapped to before. The
// probe finds the ID if it is there, and raises that partition's fence, so that it refuses
// new IDs from producers that still use a smaller number. Of two writers of an ID, the one
// with the larger number thus either finds the other's record or prevents it. Once the IDs
// from before the fence have expired, the result says that no further probe is needed.
//
// # Time
//
// An ID is stamped with its batch's append time. It expires by a time that the leader puts
// in later entries, and from which it leaves out what the clocks have skipped within the
// window. Setting them therefore cannot shorten it.
package messageid

import (
	"crypto/sha256"
	"sort"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

const (
	// Header is the key of the header that holds a record's message ID.
	Header = "stele-message-id"
	// MaxID is the size limit of a message ID, in bytes.
	MaxID = 1024
	// MaxLimit is the most IDs that a partition can hold. Their encoding exceeds
	// ext.MaxState, but stays below storage.MaxAux.
	MaxLimit = 8 << 20
)

// A Digest stands for a message ID. IDs often come from untrusted callers, so it is a
// prefix of a cryptographic hash.
type Digest [12]byte

// DigestOf returns the digest of an ID.
func DigestOf(id []byte) Digest {
	sum := sha256.Sum256(id)
	return Digest(sum[:])
}

// A Mode selects what is done with a batch's message IDs. The values are on disk.
type Mode uint8

// The modes.
const (
	Write   Mode = 0 // append the records if all IDs are new
	Probe   Mode = 1 // look the IDs up, and fence producers that assume fewer partitions
	Restore Mode = 2 // append the records in any case; they come from a backup
)

// Terms are the parameters for deduplicating a batch, other than its message IDs.
type Terms struct {
	Mode       Mode
	Window     uint32 // how long IDs are remembered, ms
	Partitions uint32 // the partition count that the producer used to choose the partition
	Writer     uint32 // random; distinguishes a resent batch from another with the same IDs

	// Set by the leader:
	Limit uint32 // IDs that the partition may hold
	Now   int64  // Unix ms
}

// A Status is the outcome of deduplication for one record. The values below New are on the wire.
type Status uint8

// The statuses.
const (
	Appended  Status = iota // at Offset, by this batch or an earlier copy of it
	Duplicate               // another record with the ID is at Offset
	Absent                  // a probe did not find the ID
	Cleared                 // Absent, and all IDs from before the topic grew have expired
	Full                    // the ID is new, but there is no room for it
	Fenced                  // the ID is new, but the topic has more partitions by now

	New    // the record can be appended
	Repeat // it has the ID of the New record whose index is Offset
)

// A Result is the outcome of deduplication for one record.
type Result struct {
	Status Status
	Offset storage.Offset
}

// Results holds one Result per record of a batch that was not appended whole. It takes the
// place of that batch's error, although some of its records may have succeeded.
type Results []Result

func (Results) Error() string { return "topic: the records of the batch have separate results" }

// State implements ext.Machine. The zero value is the initial state.
type State struct {
	ids    table
	window uint32         // of the last batch, ms; it applies to all IDs
	fence  uint32         // the largest number of partitions in a probe
	fenced storage.Offset // the end of the partition when the fence was last raised
}

// Len returns the number of IDs held, including those that await expiry.
func (s *State) Len() int { return s.ids.len() }

// Window returns how long IDs are remembered, in ms.
func (s *State) Window() uint32 { return s.window }

// Indexed reports whether Check is quick. After Decode, the first check indexes all IDs.
func (s *State) Indexed() bool { return s.ids.slots != nil || s.Len() < blockEntries }

// IsEmpty reports whether s behaves like the initial state.
func (s *State) IsEmpty() bool { return s.Len() == 0 && s.fence == 0 }

// Holds implements ext.Machine. Message IDs do not delay retention: an ID may outlive its record.
func (s *State) Holds() []ext.Hold { return nil }

// expired returns how many IDs are older than a window.
func (s *State) expired(now int64, window uint32) int {
	if s.Len() == 0 || s.ids.at(0).stamp >= now-int64(window) {
		return 0
	}
	return sort.Search(s.Len(), func(i int) bool { return s.ids.at(i).stamp >= now-int64(window) })
}

// Check returns the results that Admit would for a batch, without changing the state. It also
// returns nil for a probe with a higher partition count than any before, which has to be applied.
// Any replica may respond with the results other than New and Repeat, because they follow from
// committed entries.
func (s *State) Check(t Terms, ids []Digest) Results {
	if t.Mode == Probe && t.Partitions > s.fence {
		return nil
	}

	first := s.expired(t.Now, t.Window)
	unknown := New
	room := int(t.Limit) - (s.Len() - first)
	switch {
	case t.Partitions < s.fence:
		unknown = Fenced
	case t.Mode == Probe && first < s.Len() && s.ids.at(first).offset < s.fenced:
		unknown = Absent
	case t.Mode == Probe:
		unknown = Cleared
	}

	results := make(Results, len(ids))
	whole := true
	seen := make(map[Digest]int, len(ids))
	for i, id := range ids {
		r := &results[i]
		if earlier, ok := seen[id]; ok {
			*r = repeatOf(results, earlier)
			whole = false
			continue
		}
		seen[id] = i

		switch at := s.ids.find(id); {
		case at >= first && s.ids.at(at).writer == t.Writer && t.Mode == Write:
			*r = Result{Appended, s.ids.at(at).offset}
		case at >= first:
			*r = Result{Duplicate, s.ids.at(at).offset}
		case unknown == New && room <= 0:
			r.Status = Full
		default:
			r.Status = unknown
			room--
		}
		whole = whole && r.Status == New
	}

	if whole {
		return nil
	}
	return results
}

// repeatOf returns the result of a later record with the ID of record i.
func repeatOf(results Results, i int) Result {
	switch results[i].Status {
	case New:
		return Result{Repeat, storage.Offset(i)}
	case Appended:
		return Result{Duplicate, results[i].Offset}
	}
	return results[i]
}

// Resolve gives each record that repeats an ID within its batch (status Repeat) its final result.
// Call it once no record is New.
func (rs Results) Resolve() {
	for i, r := range rs {
		if r.Status == Repeat {
			rs[i] = repeatOf(rs, int(r.Offset))
		}
	}
}

// Admit applies a batch with the given append time, whose records would start at next. It
// returns nil if they are to be appended. Append times must not decrease, except by Rewind.
func (s *State) Admit(t Terms, ids []Digest, stamp int64, next storage.Offset) Results {
	s.window = t.Window
	s.ids.drop(s.expired(t.Now, s.window))

	if t.Mode == Probe && t.Partitions > s.fence {
		s.fence = t.Partitions
		s.fenced = next
	}

	if t.Mode != Restore {
		if results := s.Check(t, ids); results != nil {
			return results
		}
	}

	// Restored IDs were not checked, so they may repeat or exceed the limit.
	for i, id := range ids {
		if t.Mode == Write || (s.Len() < MaxLimit && s.ids.find(id) < 0) {
			s.ids.push(entry{id, t.Writer, next + storage.Offset(i), stamp})
		}
	}
	return nil
}

// Rewind sets append times that are later than stamp back to it.
func (s *State) Rewind(stamp int64) {
	for i := s.Len() - 1; i >= 0 && s.ids.at(i).stamp > stamp; i-- {
		s.ids.at(i).stamp = stamp
	}
}

// ExpireDue returns a command that frees expired IDs, or nil if none is needed. Appends free them
// too, so the command is for partitions that are no longer written.
func (s *State) ExpireDue(now int64, limit int) []byte {
	if n := s.expired(now, s.window); n == 0 || (n < s.Len() && s.Len() < limit) {
		return nil
	}
	return encodeExpire(now)
}

// Apply implements ext.Machine. The only command is that of ExpireDue.
func (s *State) Apply(_ ext.Entry, command []byte) (any, error) {
	now, err := decodeExpire(command)
	if err == nil {
		s.ids.drop(s.expired(now, s.window))
	}
	return nil, err
}
