package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

// An operation that would drop unfinished jobs counts them in its effect, and is refused without the parameter drop-jobs.

// jobGuard is embedded in the input of each such operation.
type jobGuard struct {
	DropJobs bool `param:"drop-jobs" help:"go on even if that drops unfinished jobs"`
}

// guarded is the input of an operation that has a jobGuard.
type guarded interface{ mayDropJobs() bool }

func (g jobGuard) mayDropJobs() bool { return g.DropJobs }

var errUnfinishedJobs = errors.New("the operation would drop unfinished jobs")

// checkJobs refuses an effect that drops unfinished jobs.
func checkJobs(e *api.Effect) error {
	i := slices.IndexFunc(e.Counts, func(c api.Count) bool { return c.DropsJobs })
	if i < 0 {
		return nil
	}

	jobs := e.Counts[i]
	what := "it would drop " + api.Plural(int(jobs.N), "unfinished job", "unfinished jobs")
	remedy := "let workers finish them"
	switch {
	case jobs.N == 0:
		what = "unfinished jobs, if there are any, could not be counted"
		remedy = "try again when all partitions of the topic respond"
	case jobs.AtLeast:
		what += " or more"
	}

	text := fmt.Sprintf("nothing was changed, because %s; %s, or add -drop-jobs", what, remedy)
	return refusal{&requestError{http.StatusConflict, stele.OutcomeRefused, text}, errUnfinishedJobs}
}

// jobsBefore counts the unfinished jobs of a partition whose offsets are below cut. The partition has that many jobs,
// the first of them at oldest, and its log ends at end. Which of the records between are finished is not known.
func jobsBefore(cut, oldest, end stele.Offset, jobs int64) api.Count {
	if cut <= oldest || jobs <= 0 {
		return api.Count{}
	}

	least := max(jobs-int64(max(end-cut, 0)), 1)
	most := min(jobs, int64(cut-oldest))
	return api.Count{N: min(least, most), AtLeast: least < most}
}

// addTo adds a count to a sum.
func addTo(sum *api.Count, c api.Count) {
	sum.N += c.N
	sum.AtLeast = sum.AtLeast || c.AtLeast
}

// jobs counts the unfinished jobs that go with the topic, or that a size limit removes. Nothing else removes any.
func (l *loss) jobs(ctx context.Context, e *api.Effect) error {
	if l.topic.State != stele.TopicActive || (!l.whole && l.forced == nil) {
		return nil
	}
	if owner, hidden := reserved.OwnerOf(l.topic.Name); hidden {
		l.postponedJobs(ctx, e, owner)
		return nil
	}
	if reserved.Is(l.topic.Name) {
		return nil
	}

	// The reports are not enough, because a leader that has just started reports no queues yet.
	depths := l.depths(l.topic)
	sum := api.Count{What: "unfinished jobs dropped"}
	names, err := l.node.ListQueues(ctx, l.topic.Name)
	if err != nil {
		names = slices.Collect(maps.Keys(depths))

		// Only the first partition can tell that there is no queue. If it is lost, the reports are all there will be.
		neverListed := isLostPartition(l.topic.Partitions[0]) && !slices.ContainsFunc(l.topic.Partitions, l.isSilent)
		sum.AtLeast = !neverListed && outcomeOf(err) != stele.OutcomeRefused
	}

	for _, name := range names {
		c, err := l.jobsOf(ctx, name)
		if err != nil {
			c = api.Count{AtLeast: true}
		}
		if err != nil && l.whole {
			c.N = int64(depths[name])
		}
		addTo(&sum, c)
	}

	if len(names) > 0 || sum.AtLeast {
		e.CountJobs(sum)
	}
	return nil
}

// isLostPartition reports whether a forced recovery has left no replica of p.
func isLostPartition(p metastore.Partition) bool { return len(p.Replicas) == 0 }

// isSilent reports whether p may have jobs that no leader has reported.
func (l *loss) isSilent(p metastore.Partition) bool {
	return l.report(p.Group) == nil && !isLostPartition(p)
}

// postponedJobs is jobs for the topic that holds the postponed jobs of another topic's queues.
func (l *loss) postponedJobs(ctx context.Context, e *api.Effect, owner storage.Incarnation) {
	t, err := l.node.Internals().Meta.TopicByIncarnation(owner)
	if err != nil || t.State != stele.TopicActive { // the jobs went with their topic
		return
	}

	names, err := l.node.ListQueues(ctx, t.Name)
	sum := api.Count{What: "unfinished jobs dropped", AtLeast: err != nil || slices.ContainsFunc(t.Partitions, l.isSilent)}
	for _, p := range t.Partitions {
		r := l.report(p.Group)
		if r == nil {
			continue
		}

		sum.AtLeast = sum.AtLeast || len(r.Queues) < len(names) // its leader has just started
		for _, q := range r.Queues {
			sum.N += int64(q.Postponed)
		}
	}
	e.CountJobs(sum)
}

// jobsOf is jobs for one queue.
func (l *loss) jobsOf(ctx context.Context, name string) (sum api.Count, _ error) {
	q, err := l.node.OpenQueue(ctx, l.topic.Name, name)
	if err != nil {
		return sum, err
	}
	backlogs, err := (*queue.Queue)(q).Backlogs(ctx)
	if err != nil {
		return sum, err
	}

	for p, b := range backlogs[:min(len(backlogs), len(l.topic.Partitions))] {
		r := l.report(l.topic.Partitions[p].Group)
		cut, known := l.forced[uint32(p)]
		switch {
		case l.whole:
			sum.N += b.Depth
		case !known: // the partition is within the limit, or its leader has not said what goes
			sum.AtLeast = sum.AtLeast || (l.partial && b.Depth > 0)
		default:
			// A postponed job has a copy of its record, and stays.
			inLog := b.Depth
			for _, reported := range r.Queues {
				if reported.Name == name {
					inLog = max(inLog-int64(reported.Postponed), 1)
				}
			}
			addTo(&sum, jobsBefore(cut, b.Oldest, r.End, inLog))
		}
	}
	return sum, nil
}

// skippedJobs counts the unfinished jobs that a replay at some offsets drops. toEnd says that it was asked to empty the queue.
func (b backlog) skippedJobs(ctx context.Context, q *stele.Queue, to []stele.Offset, toEnd bool) (sum api.Count) {
	postponedBelow := map[uint32]stele.Offset{}
	for p, depth := range b.depths[:min(len(to), len(b.depths))] {
		switch r := b.ranges[p]; {
		case to[p] == r.Start && !toEnd: // it keeps even the postponed jobs whose records are gone
		case to[p] >= r.End:
			sum.N += depth
		case b.oldest == nil:
			sum.AtLeast = sum.AtLeast || depth > 0
		case to[p] > b.oldest[p]:
			c := jobsBefore(to[p], b.oldest[p], r.End, depth)
			c.AtLeast = c.AtLeast || (b.status.Delayed > 0 && c.N < depth)
			addTo(&sum, c)
		case b.status.Delayed > 0: // only a postponed job can precede the oldest offset
			postponedBelow[uint32(p)] = to[p]
		}
	}

	if len(postponedBelow) > 0 {
		addTo(&sum, countDelayed(ctx, q, postponedBelow))
	}
	return sum
}

// countDelayed counts the delayed jobs that precede an offset of their partition.
func countDelayed(ctx context.Context, q *stele.Queue, below map[uint32]stele.Offset) (c api.Count) {
	seen := 0
	for job, err := range q.Jobs(ctx, stele.JobDelayed) {
		if err != nil || seen == maxCounted {
			c.AtLeast = true
			break
		}

		seen++
		if job.Offset < below[job.Partition] {
			c.N++
		}
	}
	return c
}
