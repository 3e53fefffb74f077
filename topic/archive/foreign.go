package archive

import (
	"regexp"
	"strings"
)

// File managers, backup tools and people leave files of their own in a store. Those are never listed,
// read or deleted.

const historyPattern = `\d{8}T\d{6}Z-[0-9a-f]{8}`

var (
	ownKey    = regexp.MustCompile(`^([a-z-]+|` + historyPattern + `)(/([0-9a-z-]+|` + historyPattern + `))*$`)
	markerKey = regexp.MustCompile(`^` + markersPrefix + historyPattern + `$`)
)

// isForeign reports whether no release could have given an object or a folder this key.
func isForeign(key string) bool {
	if strings.HasPrefix(key, markersPrefix) {
		return !markerKey.MatchString(key)
	}
	return !ownKey.MatchString(key)
}
