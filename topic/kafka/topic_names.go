package kafka

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/metastore"
)

// Clients take TOPIC_ALREADY_EXISTS to mean that Metadata lists the topic, or that the name is
// about to become free, and so they wait. A name that is taken in any other way gets one of these errors.
var (
	errNameHeld = refuse(errPolicyViolation, "the name is not free")
	errNameCase = refuse(errInvalidTopic, "names that differ only in case count as the same name")
)

// nameChecker returns a function that returns why a topic cannot have a name, or nil. The function
// is safe for concurrent use. It lists the topics at most once, so it suits one request.
func (s *server) nameChecker() func(name string) error {
	byLowerName := sync.OnceValue(func() map[string]metastore.Topic {
		all := map[string]metastore.Topic{}
		for _, t := range s.env.Meta.Topics() {
			all[strings.ToLower(t.Name)] = t
		}
		return all
	})

	return func(name string) error {
		if t, ok := s.env.Meta.StagedTopic(name); ok {
			return fmt.Errorf("%w: an unfinished restore holds it. Wait for the restore, "+
				"or discard what it has loaded with `stele delete -topic %s`", errNameHeld, t.Name)
		}
		if t, err := s.env.Meta.Topic(name); err == nil {
			return takenBy(&t, name)
		}
		if t, ok := byLowerName()[strings.ToLower(name)]; ok {
			return takenBy(&t, name)
		}
		return nil
	}
}

// takenBy returns the error for creating a topic with a name that t holds.
func takenBy(t *metastore.Topic, name string) error {
	switch {
	case t.State == metastore.TopicRetiring, t.State == metastore.TopicRetired:
		return fmt.Errorf("%w: a deleted topic keeps it until %s, so that it can be undeleted. "+
			"To free the name now and lose the records, run `stele delete -topic %s -grace 0`",
			errNameHeld, t.Deletion.Until.Time().UTC().Format(time.RFC3339), t.Name)
	case t.State == metastore.TopicDeleting:
		return refuse(errTopicAlreadyExists, "topic %q is being deleted", t.Name)
	case t.Name != name:
		return fmt.Errorf("topic %q exists, and %w", t.Name, errNameCase)
	}
	return refuse(errTopicAlreadyExists, "topic %q exists", name)
}
