// Package lineage tells which topic takes the place of a deleted one.
//
// A restored topic is a new incarnation, but it is the successor of the topic in its backup, and of all
// others that were restored from that. The incarnation itself says so:
//
//	0    8  random
//	8    8  lineage: random in a new topic, and given by [Restored] in a restored one
//
// So every member and client can tell without a request, also in another cluster. A topic that is
// merely created again has a lineage of its own, as has one that a release before 0.5.0 restored.
package lineage

import (
	"crypto/sha256"
	"crypto/subtle"
	"errors"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// An ID identifies a lineage. All its topics have one name, so at most one of them exists at a time.
type ID [8]byte

// Of returns the lineage of a topic.
func Of(topic storage.Incarnation) ID { return ID(topic[8:]) }

// Restored returns the lineage of a topic that is restored from the archived one. It is the same
// unless the name changes. Equal renamings give equal lineages, and renaming back undoes one.
func Restored(archived storage.Incarnation, from, to string) ID {
	id := Of(archived)
	for _, name := range []string{from, to} {
		sum := sha256.Sum256([]byte(name))
		subtle.XORBytes(id[:], id[:], sum[:])
	}
	return id
}

// Origin returns what a topic has in common with all that are restored from it, under any name.
func Origin(topic storage.Incarnation, name string) [8]byte { return Restored(topic, name, "") }

// Missing reports whether the local metadata list a topic as deleted for good, or do not know it.
func Missing(meta *metastore.Store, topic storage.Incarnation) bool {
	t, err := meta.TopicByIncarnation(topic)
	return (err == nil && t.State == metastore.TopicDeleted) || errors.Is(err, metastore.ErrTopicNotFound)
}

// Successor returns the topic that has taken the place of a missing one, in the local metadata. It may be
// hidden by an unfinished restore, or deleted with a grace period; see [Usable].
//
// If the metadata do not know the missing topic, they must be current: otherwise the result may be
// its predecessor.
func Successor(meta *metastore.Store, of storage.Incarnation) (metastore.Topic, bool) {
	if !Missing(meta, of) {
		return metastore.Topic{}, false
	}
	old, _ := meta.TopicByIncarnation(of) // an unknown topic has no name
	for _, t := range candidates(meta, old.Name) {
		if Of(t.Incarnation) == Of(of) && t.State.Kept() {
			return t, true
		}
	}
	return metastore.Topic{}, false
}

// candidates returns the topic that has a name, or all topics if that is empty.
func candidates(meta *metastore.Store, name string) []metastore.Topic {
	if name == "" {
		return meta.Topics()
	}
	if t, ok := meta.StagedTopic(name); ok { // first, because it may be published at any time
		return []metastore.Topic{t}
	}
	if t, err := meta.Topic(name); err == nil {
		return []metastore.Topic{t}
	}
	return nil
}

// Usable reports whether applications can read and write t.
func Usable(t metastore.Topic) bool { return t.State == metastore.TopicActive && !t.IsSystem() }
