package topic

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/repair"
)

// DamageChange is what Config.OnDamage tells: some of a replica's log on this node is
// not what was written, or it is again.
type DamageChange struct {
	TopicPartition // without a topic: the metadata's log
	Replica        storage.ReplicaID
	// Reason is why it could not be repaired yet; nil: all of it is right again.
	Reason error
	// Entry is the first that is damaged, or was.
	Entry storage.Index
	// Repaired is how many bytes came from another replica so far.
	Repaired int64
}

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

func (m *Manager) noteDamage(r *local.Replica, entry storage.Index, reason error) {
	if f := m.cfg.OnDamage; f != nil {
		f(DamageChange{
			TopicPartition: TopicPartition{r.Name, r.Partition}, Replica: r.ID,
			Reason: reason, Entry: entry, Repaired: r.Repaired.Load(),
		})
	}
}

// MetadataDamage is why some of the metadata's log on this node cannot be read, while it
// cannot; nil: nothing is known to be damaged. Safe for concurrent use.
func (m *Manager) MetadataDamage() error { return m.repairer.MetadataDamage() }

func (m *Manager) serveSums(_ context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	return repair.ServeSums(&r.Replica, body)
}
