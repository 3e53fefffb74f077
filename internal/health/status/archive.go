package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// breakShown is how long a break in the archive counts as a problem.
const breakShown = 24 * time.Hour

// archiveProblems returns the problems of the cluster's archive, if it has one.
func archiveProblems(s *Survey, partitions map[storage.GroupID]*Partition) (all []problem.Problem) {
	a := s.Archive
	if a == nil {
		return nil
	}

	since := func(k *problem.Kind, detail string, began time.Time) {
		p := k.Of(problem.Subject{}, detail)
		p.Since = began
		all = append(all, p)
	}

	topics := archivedTopics(s)
	if a.Behind {
		detail := "It is " + a.Age.Round(time.Second).String() + " behind"
		if !a.Holding {
			detail += ", and records are no longer held for it"
		}
		since(problem.ArchiveBehind, detail+": "+cmp.Or(a.Failure, "a large point is being written, or no node archives"), a.Verified)
		all = append(all, blockers(topics, partitions)...)
	}

	if a.Point == 0 && slices.ContainsFunc(topics, func(t *metastore.Topic) bool { return !t.IsSystem() }) {
		since(problem.ArchiveUnprotected, a.Failure, a.Verified)
	}
	if a.Damaged {
		since(problem.ArchiveDamaged, a.Break, a.BreakTime)
	}
	if a.Upkeep != "" {
		all = append(all, problem.ArchiveUpkeep.Of(problem.Subject{}, a.Upkeep))
	}
	if a.Breaks > 0 && a.Verified.Add(a.Age).Sub(a.BreakTime) < breakShown {
		since(problem.ArchiveBreak, a.Break, a.BreakTime)
	}
	return all
}

// archivedTopics returns the topics that a point reads.
func archivedTopics(s *Survey) (all []*metastore.Topic) {
	hidden := map[string]bool{} // the parts of those topics
	for i := range s.Topics {
		t := &s.Topics[i]
		if t.State == metastore.TopicActive && !reserved.IsHidden(t.Name) && !s.Archive.Exclude.Has(t.Name) {
			all = append(all, t)
			hidden[reserved.HiddenPart(t.Incarnation)] = true
		}
	}
	for i := range s.Topics {
		if t := &s.Topics[i]; t.State == metastore.TopicActive && hidden[t.Name] {
			all = append(all, t)
		}
	}
	return all
}

// blockers returns a problem for each topic that cannot be read.
func blockers(topics []*metastore.Topic, partitions map[storage.GroupID]*Partition) (all []problem.Problem) {
	for _, t := range topics {
		for _, place := range t.Partitions {
			if state := partitions[place.Group].State; state == Offline || state == Lost {
				detail := fmt.Sprintf("Partition %d is %s, and a consistent point needs every partition.", place.Index, state)
				all = append(all, problem.ArchiveBlocked.Of(problem.Subject{Topic: t.Name}, detail))
				break
			}
		}
	}
	return all
}
