// Package reserved names the topics that hold replicated state machines. They are listed,
// replicated, backed up and deleted like other topics, but only the library writes to them.
package reserved

import (
	"context"
	"strings"
)

// Prefix starts the name of each such topic.
const Prefix = "_stele."

// Allowed describes the other names, for errors.
const Allowed = `a name that does not start with "` + Prefix + `"; such topics hold state machines`

// Is reports whether a topic's name is reserved.
func Is(topic string) bool { return strings.HasPrefix(topic, Prefix) }

// Kind returns the start of a reserved name, such as "_stele.kv.", or "" for another name.
func Kind(topic string) string {
	rest, ok := strings.CutPrefix(topic, Prefix)
	if !ok {
		return ""
	}
	return topic[:len(Prefix)+strings.Index(rest, ".")+1]
}

// Postponed is the kind of store that holds the postponed tasks of a topic's queues, and
// PostponedPrefix starts the name of its topic.
const (
	Postponed       = "postponed"
	PostponedPrefix = Prefix + Postponed + "."
)

// IsHidden reports whether lists leave a topic out, because it is a part of another.
func IsHidden(topic string) bool { return strings.HasPrefix(topic, PostponedPrefix) }

type key struct{}

// Permit returns a context whose calls may write to reserved topics.
func Permit(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, key{}) }

// Permitted reports whether ctx comes from Permit.
func Permitted(ctx context.Context) bool { return ctx != nil && ctx.Value(key{}) != nil }
