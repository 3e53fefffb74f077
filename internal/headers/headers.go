// Package headers edits the headers of a record.
package headers

import (
	"slices"

	"github.com/stelelog/stele/topic/record"
)

// Set returns the headers of old whose names are not among those of added, followed by added. It changes neither.
func Set(old []record.Header, added ...record.Header) []record.Header {
	kept := slices.DeleteFunc(slices.Clone(old), func(h record.Header) bool {
		return slices.ContainsFunc(added, func(other record.Header) bool { return other.Key == h.Key })
	})
	return append(kept, added...)
}
