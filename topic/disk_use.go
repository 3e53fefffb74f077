package topic

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/text/quote"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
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
	return describeLargest(&t, sizes[largest], m.slowestReader(largest), m.ownerOf(&t), m.endsWithLetter(&t))
}

// ownerOf names the topic whose postponed jobs t holds, or a queue whose dead letters it holds. It finds only the
// queues that have a replica on this node. The result is empty if it finds neither.
func (m *Manager) ownerOf(t *metastore.Topic) (found problem.Subject) {
	nameOf := func(id storage.Incarnation) string {
		owner, err := m.cfg.Meta.TopicByIncarnation(id)
		if err != nil || owner.State != metastore.TopicActive {
			return ""
		}
		return owner.Name
	}
	if owner, hidden := reserved.OwnerOf(t.Name); hidden {
		return problem.Subject{Topic: nameOf(owner)}
	}

	for _, r := range m.allReplicas() {
		if features, _ := r.part.Features(); !slices.Contains(features, ext.Queues) {
			continue
		}

		var holds []ext.Hold
		_ = r.part.ViewState(func(s *partition.State) { holds = s.Machine(ext.Queues).Holds() }) // another replica may know
		for _, h := range holds {
			if h.DeadLetter == t.Name && found.Topic == "" {
				found = problem.Subject{Topic: nameOf(r.Incarnation), Queue: h.Name}
			}
		}
	}
	return found
}

// letterHeader is a header that the dead letters of queues and groups have.
const letterHeader = "stele-reason"

// endsWithLetter reports whether the newest record of a local replica of t is a dead letter. Only the consumers of a group
// know its dead-letter topic, so nothing else shows that.
func (m *Manager) endsWithLetter(t *metastore.Topic) (found bool) {
	if reserved.HoldsMachine(t) {
		return false
	}

	for _, r := range m.allReplicas() {
		if r.Incarnation != t.Incarnation || found {
			continue
		}

		// A replica that is empty or cannot be read returns no data.
		last, _ := r.part.Fetch(partition.FetchRequest{From: r.part.LastHighWatermark() - 1, MaxBytes: 1}, nil)
		_ = batch.ScanFingerprints(last.Data, func(_ storage.Offset, _ uint64, headers []record.Header) {
			found = slices.ContainsFunc(headers, func(h record.Header) bool { return h.Key == letterHeader })
		})
	}
	return found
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
// only for a plain log, because that also removes unfinished jobs, dead letters, records that wait for a child, and live keys.
// owner is the result of ownerOf, and letters that of endsWithLetter.
func describeLargest(t *metastore.Topic, bytes int64, reader ext.Hold, owner problem.Subject, letters bool) string {
	const keepAge = "`stele configure -topic {topic} -keep-age AGE`"
	const deleteNow = "`stele delete -topic {topic} -grace 0`"
	const removeLetters = "Save those that you need. Then run " + keepAge + ", which also removes old letters that still wait."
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
	case owner.Topic != "" && reserved.IsHidden(t.Name):
		text += owner.Fill(" It holds the postponed jobs of the topic {topic}, which `stele queues` counts as delayed. " +
			"They keep their space until they have run. `stele queue retry` makes them due now, and `stele queue cancel` drops one.")
	case owner.Topic != "":
		text += owner.Fill(" It holds the dead letters of the queue {queue}, which `stele queue dead-letters -topic {topic} -name {queue}` lists. ") +
			removeLetters
	case !reserved.HoldsMachine(t) && t.Config.Compact:
		text += " It is compacted, so a retention limit would remove keys that are in use. " +
			"Add disk space, or write tombstones for the keys that you no longer need. " +
			"On a full disk, compaction runs only if the records that it keeps fit in the reserve."
	case letters:
		text += " It holds dead letters, which may be the only copies of records that were never handled. " + removeLetters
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
