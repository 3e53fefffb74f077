package record

import (
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A TopicRecord is a record and its location, as a stele.TopicReader returns it.
type TopicRecord struct {
	Record
	Topic     string
	Partition uint32
	Offset    storage.Offset
}

// An OffsetRange holds the offsets of a partition.
type OffsetRange struct {
	Start storage.Offset // the lowest that can be read
	End   storage.Offset // that the next record will get
}

// A Cursor is a stele.TopicReader's position in all its partitions, as opaque, URL-safe text.
// It is valid on every node of the cluster and in later releases.
type Cursor string

// StaleCursorError reports that a cursor belongs to another topic of the same name,
// usually one that was deleted and created again. Its outcome is Refused.
type StaleCursorError struct {
	Topic           string
	Cursor, Current storage.Incarnation
}

func (e *StaleCursorError) Error() string {
	return fmt.Sprintf("topic: %q was re-created: the cursor is for incarnation %v, not %v", e.Topic, e.Cursor, e.Current)
}

// Unwrap returns raftlog.ErrRefused.
func (e *StaleCursorError) Unwrap() error { return raftlog.ErrRefused }
