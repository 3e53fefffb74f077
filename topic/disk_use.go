package topic

import (
	"cmp"
	"fmt"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/partition"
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
	return describeLargest(&t, sizes[largest], m.slowestReader(largest))
}

// slowestReader returns the hold of the queue or child topic that keeps the most records of a topic on this node.
// It prefers a queue. The result's Feature is 0 if the topic has neither.
func (m *Manager) slowestReader(topic storage.Incarnation) ext.Hold {
	slowest := map[ext.ID]ext.Hold{}
	kept := map[ext.ID]storage.Offset{}
	for _, r := range m.allReplicas() {
		if r.Incarnation != topic {
			continue
		}

		// The advice for another replica, or for a topic without readers, is better than none.
		features, _ := r.part.Features()
		_, end, _ := r.part.Bounds()
		for _, feature := range features {
			_ = r.part.ViewState(func(s *partition.State) {
				for _, h := range s.Machine(feature).Holds() {
					if n := max(end-h.Offset, 0); n >= kept[feature] {
						slowest[feature] = h
						kept[feature] = n
					}
				}
			})
		}
	}
	return cmp.Or(slowest[ext.Queues], slowest[ext.Fanout])
}

// minLargest is the size in bytes below which data is not worth deleting for its space.
const minLargest = 1 << 20

// describeLargest names the topic that takes the most space, and the commands that free it. It offers a size limit
// only for a plain log, because that also removes unfinished jobs, records that wait for a child, and live keys.
func describeLargest(t *metastore.Topic, bytes int64, reader ext.Hold) string {
	const keepAge = "`stele configure -topic {topic} -keep-age AGE`"
	const deleteNow = "`stele delete -topic {topic} -grace 0`"
	text := fmt.Sprintf("The topic {topic} takes the most, %d MiB.", bytes>>20)
	kind, store, _ := reserved.Split(t.Name)

	switch {
	case t.State != metastore.TopicActive:
		text += " It is deleted, and " + deleteNow + " ends its grace period."
	case t.Name == reserved.Coordinators:
	case reader.Feature == ext.Queues:
		text += " It holds the jobs of the queue {queue}, and `stele queue describe -topic {topic} -name {queue}` counts the unfinished ones. " +
			"Those keep their space until workers finish them, so start or add workers. " +
			"To remove only finished jobs, run " + keepAge + "."
	case reader.Feature == ext.Fanout:
		text += " It keeps the records that wait for its child topics, which `stele attachments -topic {topic}` counts. " +
			"To remove only records that they have received, run " + keepAge + "."
	case !reserved.HoldsMachine(t) && t.Config.Compact:
		text += " It is compacted, so a retention limit would remove keys that are in use. " +
			"Add disk space, or write tombstones for the keys that you no longer need. " +
			"On a full disk, compaction runs only if the records that it keeps fit in the reserve."
	case !reserved.HoldsMachine(t):
		text += " Shorten its retention with `stele configure -topic {topic} -keep-bytes SIZE` or " +
			keepAge + ", or delete it with " + deleteNow + "."
	case kind == "kv":
		text += " Delete keys with `stele kv delete -store " + quote.Shell(store) + " -prefix PREFIX`."
	case kind == "schedule":
		text += " Cancel records with `stele schedule cancel -store " + quote.Shell(store) + " -id ID`."
	}
	return problem.Subject{Topic: t.Name, Queue: reader.Name}.Fill(text)
}
