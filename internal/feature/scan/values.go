package scan

import (
	"github.com/stelelog/stele/topic/record"
)

// The values that users see are declared in package record.
type (
	Record           = record.TopicRecord
	Range            = record.OffsetRange
	Cursor           = record.Cursor
	StaleCursorError = record.StaleCursorError
)
