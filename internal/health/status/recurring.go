package status

import (
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// OrphanedJobs returns the recurring jobs whose schedule fills a topic that has no queue. They are not part
// of Diagnose, for they count only if they last.
func OrphanedJobs(s *Survey) (all []problem.Problem) {
	jobs := scheduledJobs(s.Members)
	if len(jobs) == 0 {
		return nil
	}
	partitions := s.Partitions()
	for _, t := range s.Topics {
		for _, job := range jobs[t.Incarnation] {
			if job.Topic() != t.Name || t.State != metastore.TopicActive || len(t.Partitions) == 0 {
				continue
			}
			if home := partitions[t.Partitions[0].Group]; home.Known() && len(home.Report.Queues) == 0 {
				subject := problem.Subject{Worker: "recurring " + job.String(), Topic: t.Name, Queue: job.Name}
				all = append(all, problem.RecurringJobOrphaned.Of(subject, "each occurrence adds a record that nothing takes"))
			}
		}
	}
	return all
}

// scheduledJobs returns the recurring items of the teams' schedulers, by the topic that they fill.
func scheduledJobs(members []Member) map[storage.Incarnation][]recurring.Job {
	jobs := map[storage.Incarnation][]recurring.Job{}
	for i := range members {
		for _, m := range members[i].Machines {
			_, scheduler, _ := reserved.Split(m.Topic)
			team, _ := recurring.TeamOf(scheduler)
			for id, topic := range m.Recurring {
				jobs[topic] = append(jobs[topic], recurring.Job{Team: team, Name: id})
			}
		}
	}
	return jobs
}
