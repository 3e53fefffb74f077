package topic

import "fmt"

// String describes the corruption or its repair.
func (c DamageChange) String() string {
	log := "metadata log"
	if c.Topic != "" {
		log = c.TopicPartition.String()
	}
	if c.Reason == nil {
		return fmt.Sprintf("%s: repaired from entry %d (%d bytes)", log, c.Entry, c.Repaired)
	}
	return fmt.Sprintf("%s: corrupt at entry %d: %v", log, c.Entry, c.Reason)
}
