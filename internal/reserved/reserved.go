// Package reserved names the topics that hold replicated state machines. They are listed,
// replicated, backed up and deleted like other topics, but only the library writes to them.
//
// Releases up to 0.2.0 let users create topics with any name, and those stay ordinary. Nothing
// stored says who created a topic, so a machine's is one with both the name and the
// configuration that the library gives it.
package reserved

import (
	"context"
	"encoding/hex"
	"strings"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Prefix starts the name of each such topic.
const Prefix = "_stele."

// Partitions is the number of partitions of each such topic.
const Partitions = 2

// Allowed describes the other names, for errors.
const Allowed = `a name that does not start with "` + Prefix + `"; such topics hold state machines`

// Is reports whether a name is reserved, so that callers cannot create a topic with it. For a
// topic that exists, ask [Kind].
func Is(name string) bool { return strings.HasPrefix(name, Prefix) }

// hostsKind is that of the host's own state machines.
const hostsKind = Prefix + "state."

// LeaseKind is the Kind of sets of leases.
const LeaseKind = Prefix + "lease."

// kinds must not grow: users may have topics under any other name, so a new kind of machine needs
// a mark in the metadata.
var kinds = [...]string{hostsKind, Prefix + "kv.", LeaseKind, Prefix + "schedule."}

// Kind returns the start of the name of a machine's topic, such as "_stele.kv.". It returns ""
// for an ordinary topic.
func Kind(name string, c metastore.TopicConfig) string {
	if c.Partitions != Partitions || c.Compact || !c.Retention.IsZero() {
		return ""
	}
	if IsHidden(name) {
		return PostponedPrefix
	}
	for _, kind := range kinds {
		if len(name) > len(kind) && strings.HasPrefix(name, kind) {
			return kind
		}
	}
	return ""
}

// Split returns the kind, such as "kv", and the name of the machine that a topic's name stands for.
func Split(topic string) (kind, name string, ok bool) {
	for _, prefix := range kinds {
		if name, ok := strings.CutPrefix(topic, prefix); ok && name != "" {
			return prefix[len(Prefix) : len(prefix)-1], name, true
		}
	}
	return "", "", false
}

// Coordinators is the system topic whose partitions hold consumer groups and transactions.
const (
	Coordinators          = "+coord"
	CoordinatorPartitions = 16
)

// LastBackup is the key of the setting that holds the time of the last backup.
const LastBackup = Prefix + "backup"

// HoldsMachine reports whether t is a machine's topic.
func HoldsMachine(t *metastore.Topic) bool { return Kind(t.Name, t.Config) != "" }

// RunsStore reports whether the nodes with t's first partition run one of the library's stores. The host
// runs its own state machines, wherever and whenever it opens them.
func RunsStore(t *metastore.Topic) bool {
	kind := Kind(t.Name, t.Config)
	return kind != "" && kind != hostsKind && t.State == metastore.TopicActive && !t.IsSystem()
}

// Postponed is the kind of store that holds the postponed tasks of a topic's queues, and
// PostponedPrefix starts the name of its topic.
const (
	Postponed       = "postponed"
	PostponedPrefix = Prefix + Postponed + "."
)

// HiddenPart returns the name of the topic that holds the postponed tasks of another.
func HiddenPart(owner storage.Incarnation) string {
	return PostponedPrefix + hex.EncodeToString(owner[:])
}

// IsHidden reports whether lists leave a topic out, because it is a part of another. Its name ends
// with the other's incarnation.
func IsHidden(topic string) bool {
	owner, ok := strings.CutPrefix(topic, PostponedPrefix)
	return ok && len(owner) == 2*len(storage.Incarnation{}) && strings.Trim(owner, "0123456789abcdef") == ""
}

// OwnerOf is the inverse of HiddenPart. ok is false if the topic is not hidden.
func OwnerOf(topic string) (owner storage.Incarnation, ok bool) {
	if !IsHidden(topic) {
		return owner, false
	}
	_, _ = hex.Decode(owner[:], []byte(topic[len(PostponedPrefix):])) // IsHidden has checked it
	return owner, true
}

type key struct{}

// Permit returns a context whose calls may write to reserved topics.
func Permit(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, key{}) }

// Permitted reports whether ctx comes from Permit.
func Permitted(ctx context.Context) bool { return ctx != nil && ctx.Value(key{}) != nil }
