package scan

import (
	"fmt"

	"github.com/stelelog/stele/internal/engine/deliver/fetch"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A Cursor is a Reader's position in all its partitions, as opaque, URL-safe text.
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

func parseCursor(c Cursor) ([]*fetch.Progress, error) {
	if c == "" {
		return nil, nil
	}

	topics, err := fetch.ParseCursor(string(c))
	if err != nil {
		return nil, c.invalid("the unmodified result of a reader's Cursor method, version 1")
	}
	return topics, nil
}

func (c Cursor) invalid(allowed string) error {
	return &metastore.InvalidError{Field: "TopicReaderConfig.Cursor", Value: fmt.Sprintf("%.40q", c), Allowed: allowed}
}
