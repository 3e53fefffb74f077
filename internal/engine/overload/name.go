package overload

import (
	"fmt"

	"github.com/stelelog/stele/internal/reserved"
)

var storeNouns = map[string]string{
	"kv":       "key-value store",
	"lease":    "lease set",
	"schedule": "scheduler",
	"state":    "state machine",
}

// Name returns what errors and problems call a partition. The host knows a store by its own name, not by its topic.
func Name(topic string, partition uint32) string {
	if kind, name, ok := reserved.Split(topic); ok {
		return fmt.Sprintf("%s %q", storeNouns[kind], name)
	}
	return fmt.Sprintf("partition %s/%d", topic, partition)
}
