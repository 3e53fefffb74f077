package retention

import (
	"fmt"
	"math"
	"slices"

	"github.com/stelelog/stele/storage"
)

// The leases and acknowledgements of queues are commands in the partition's log. They do not count
// towards Retention.Bytes, or working off a backlog could remove it. They have a limit of their
// own, which removes only segments that no queue, child topic or backup needs.
//
// Their size is not stored. The leader reads each closed segment once, when the log as a
// whole exceeds Retention.Bytes.
const (
	// minCommandBytes is the limit on commands if Retention.Bytes is lower.
	minCommandBytes = 64 << 20
	// minSpentBytes is the size from which segments without records are worth a trim of their own. It
	// is below the default size of a segment, so that one is enough.
	minSpentBytes = 32 << 20
	// scanPerPass bounds what one retention pass reads, in bytes.
	scanPerPass = 512 << 20
)

// spentSegments returns how many leading segments of a partition with queues can be removed although no
// record may go with them. Postponed jobs return in commands, so their retries fill such segments.
func spentSegments(part Partition, segments []storage.SegmentInfo) int {
	n := segmentsBelow(segments, part.Start())
	var bytes int64
	for _, s := range segments[:n] {
		bytes += s.Bytes
	}
	if bytes < minSpentBytes {
		return 0
	}

	if _, hasQueues, _ := part.Queues(); !hasQueues { // after an error, the next pass asks again
		return 0
	}
	return n
}

// A commandSize is the size of the commands in a segment before an entry.
type commandSize struct {
	next  storage.Index
	bytes int64
}

// FirstKept returns the first offset that a size limit of keep bytes would leave in the log now. It may read the
// whole log of a partition with queues. It is safe for concurrent use.
func FirstKept(part Partition, keep int64) (storage.Offset, error) {
	segments, err := part.Replica().Group.Log().Segments()
	if err != nil || len(segments) == 0 {
		return 0, err
	}

	p := retentionPass{
		sizes:   map[segmentKey]commandSize{},
		scanned: math.MinInt64, // lifts scanPerPass, to get the result that the retainer reaches in several passes
	}
	n, _ := new(Retainer).overBytes(part, segments, keep, &p)
	return segments[n].Offset, nil
}

// overBytes returns how many leading segments Retention.Bytes removes, and a reason if
// the log stays too large.
func (rt *Retainer) overBytes(part Partition, segments []storage.SegmentInfo, keep int64, p *retentionPass) (n int, why string) {
	for _, s := range segments {
		key := segmentKey{part.Replica().ID, s.First}
		if size, known := rt.sizes[key]; known {
			p.sizes[key] = size
		}
	}

	if n = keptBytes(segments, keep); n == 0 {
		return 0, ""
	}

	held, hasQueues, err := part.Queues()
	compacted, _ := part.Compaction() // the copies of an abandoned pass are commands too
	if err != nil || (!hasQueues && !compacted) {
		return n, "" // corruption must not fill the disk
	}
	if !hasQueues {
		held = 0
	}

	commands := make([]int64, len(segments))
	for i, s := range slices.Backward(segments) {
		end := part.Replica().Group.Log().Position().LastIndex + 1
		if i+1 < len(segments) {
			end = segments[i+1].First
		}
		commands[i] = rt.commandBytes(part, s, end, p)
	}

	n, excess := splitBytes(segments, commands, keep, held)
	if excess > 0 && hasQueues && p.scanned < scanPerPass {
		why = fmt.Sprintf("the entries of queues exceed their limit by %d bytes, and the record at offset %d is still needed", excess, held)
	}
	return n, why
}

// commandBytes returns the size of the commands in a segment that ends before an entry.
// A segment that has not been read yet counts as commands, and one that cannot be read
// as records.
func (rt *Retainer) commandBytes(part Partition, s storage.SegmentInfo, end storage.Index, p *retentionPass) int64 {
	key := segmentKey{part.Replica().ID, s.First}
	size := p.sizes[key]
	if size.next = max(size.next, s.First); size.next < end {
		if p.scanned >= scanPerPass {
			return s.Bytes
		}
		p.scanned += s.Bytes * int64(end-size.next) / int64(end-s.First)
		bytes, _ := part.CommandBytes(size.next, end)
		size = commandSize{end, size.bytes + bytes}
		p.sizes[key] = size
	}
	return min(size.bytes, s.Bytes)
}

// splitBytes returns how many leading segments to remove, given the size of the commands in each.
// It also returns by how many bytes the commands still exceed their limit because records are still
// needed.
func splitBytes(segments []storage.SegmentInfo, commands []int64, keep int64, held storage.Offset) (n int, excess int64) {
	ofRecords := slices.Clone(segments)
	ofCommands := slices.Clone(segments)
	for i := range segments {
		ofRecords[i].Bytes -= commands[i]
		ofCommands[i].Bytes = commands[i]
	}

	n = keptBytes(ofRecords, keep)
	over := keptBytes(ofCommands, max(keep, minCommandBytes))
	for i := n; i < over; i++ {
		// Excess commands remove a segment only if it has no records, or none that is still needed.
		if segments[i+1].Offset <= max(held, segments[n].Offset) {
			n = i + 1
		} else {
			excess += commands[i]
		}
	}
	return n, excess
}
