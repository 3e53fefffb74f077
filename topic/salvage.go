package topic

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Salvaged describes a partition in which [Salvage] has replaced records.
type Salvaged struct {
	TopicPartition
	Records int // how many
}

// Salvage replaces the damaged batches that keep the only replica of a partition from opening. store
// must just have been opened, and have no other user. See stele.Salvage.
func Salvage(store *storage.Store) (all []Salvaged, failed error) {
	for _, st := range store.Replicas() {
		end := raftlog.LogEndOf(st, 0)
		name, isTopic := st.Topic()
		shared := func(c raftlog.ConfState) bool {
			return !slices.Equal(slices.Concat(c.Voters, c.VotersOutgoing, c.Learners), []storage.ReplicaID{st.Replica})
		}
		if !isTopic || !end.Damaged || slices.ContainsFunc(end.Confs, shared) {
			continue
		}

		incarnation, _ := st.Incarnation()
		partition, _ := st.Partition()
		s := Salvaged{TopicPartition: TopicPartition{Topic: name, Partition: partition}}
		err := store.ReplaceLost(st, func(damaged []byte) ([]byte, error) {
			b, err := batch.Placeholder(damaged, incarnation)
			if err == nil {
				s.Records += int(b.Count())
			}
			return b.Bytes(), err
		})
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("%v: %w", s.TopicPartition, err))
		} else {
			all = append(all, s)
		}
	}
	return all, failed
}
