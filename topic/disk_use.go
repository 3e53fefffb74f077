package topic

import (
	"fmt"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// largestData implements access.Topics.LargestData.
func (m *Manager) largestData() string {
	sizes := map[storage.Incarnation]int64{}
	var largest storage.Incarnation
	for _, r := range m.allReplicas() {
		sizes[r.Incarnation] += m.mover.DiskBytes(&r.Replica)
		if sizes[r.Incarnation] > sizes[largest] {
			largest = r.Incarnation
		}
	}

	var quarantined int64
	for _, total := range m.QuarantineTotals() {
		quarantined += total.Bytes
	}
	if quarantined > max(sizes[largest], minLargest) {
		return fmt.Sprintf("Quarantined data takes the most, %d MiB. `stele quarantine list` shows it, and "+
			"`stele quarantine reclaim -entry NAME` deletes it.", quarantined>>20)
	}

	t, err := m.cfg.Meta.TopicByIncarnation(largest)
	if err != nil || sizes[largest] < minLargest {
		return ""
	}
	return describeLargest(&t, sizes[largest])
}

// minLargest is the size in bytes below which data is not worth deleting for its space.
const minLargest = 1 << 20

// describeLargest names the topic that takes the most space, and the commands that free it.
func describeLargest(t *metastore.Topic, bytes int64) string {
	const deleteNow = "`stele delete -topic {topic} -grace 0`"
	text := fmt.Sprintf("The topic {topic} takes the most, %d MiB.", bytes>>20)
	kind, store, _ := reserved.Split(t.Name)

	switch {
	case t.State != metastore.TopicActive:
		text += " It is deleted, and " + deleteNow + " ends its grace period."
	case t.Name == reserved.Coordinators:
	case !reserved.HoldsMachine(t):
		text += " Shorten its retention with `stele configure -topic {topic} -keep-bytes SIZE` or " +
			"`stele configure -topic {topic} -keep-age AGE`, or delete it with " + deleteNow + "."
	case kind == "kv":
		text += " Delete keys with `stele kv delete -store " + quote.Shell(store) + " -prefix PREFIX`."
	case kind == "schedule":
		text += " Cancel records with `stele schedule cancel -store " + quote.Shell(store) + " -id ID`."
	}
	return problem.Subject{Topic: t.Name}.Fill(text)
}
