package scan

import (
	"fmt"

	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/metastore"
)

func parseCursor(c Cursor) ([]*fetch.Progress, error) {
	if c == "" {
		return nil, nil
	}

	topics, err := fetch.ParseCursor(string(c))
	if err != nil {
		return nil, invalidCursor(c, "the unmodified result of a reader's Cursor method, version 1")
	}
	return topics, nil
}

func invalidCursor(c Cursor, allowed string) error {
	return &metastore.InvalidError{Field: "TopicReaderConfig.Cursor", Value: fmt.Sprintf("%.40q", c), Allowed: allowed}
}
