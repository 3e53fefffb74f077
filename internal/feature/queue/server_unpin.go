package queue

import (
	"math"
	"slices"
	"sort"
	"time"

	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// An unfinished job pins the log: nothing from its record on can be deleted. Parking the job ends that, but
// each later attempt may then copy it to the store and back. When all jobs fail, as in an outage of the
// service that they call, that would multiply the data and free nothing. This file decides when it pays.

const (
	// pinnedCopyBytes is how many bytes of returned jobs may enter the log, at least, after a job that pins it.
	pinnedCopyBytes = 16 << 20
	// ageCheck is the least interval between searches for the records that have reached Retention.Age.
	ageCheck = 10 * time.Second
)

// pinCosts is what a parker knows of the log beyond the state of the queues. A new leader starts over.
type pinCosts struct {
	aged     storage.Offset // the records below it have reached Retention.Age
	searched time.Time      // monotonic; when aged was last updated

	// The records below beforeCopies are followed by pinnedCopyBytes of returned jobs, and those below
	// counted by copied bytes.
	beforeCopies, counted storage.Offset
	copied                int
}

// noteCopies records that tasks have returned in a command, when the log ended at end.
func (c *pinCosts) noteCopies(tasks []queuestate.Task, end storage.Offset) {
	for _, t := range tasks {
		c.copied += len(t.Body)
	}
	if c.copied >= pinnedCopyBytes {
		c.beforeCopies = c.counted
		c.counted = end
		c.copied = 0
	}
}

// unpinBelow returns the offset below which slow jobs are parked, so that the topic can delete their records.
func (c *pinCosts) unpinBelow(st *queuestate.State, keep metastore.Retention) storage.Offset {
	deletesFinished := slices.ContainsFunc(st.Queues, func(q *queuestate.Queue) bool { return q.DeleteFinished })
	crowded := func(q *queuestate.Queue) bool { return q.Counts(q.Next()).Delayed >= crowdedDelayed }

	switch {
	case !deletesFinished && keep.Age == 0:
		return 0
	case keep.Bytes > 0: // that limit removes the jobs that stay in the log
		return ext.NoHold
	case !deletesFinished:
		return c.aged
	case slices.ContainsFunc(st.Queues, crowded): // most jobs are parked anyway
		return ext.NoHold
	}

	// Parking frees nothing that some queue has yet to deliver.
	delivered := ext.NoHold
	var unfinished []storage.Offset
	for _, q := range st.Queues {
		delivered = min(delivered, q.Undelivered(0))
		unfinished = append(unfinished, q.InLog()...)
	}
	slices.Sort(unfinished)
	return max(c.aged, c.beforeCopies, bestStart(slices.Compact(unfinished), delivered))
}

// bestStart returns the start of the log, up to end, that deletes the most finished records in excess of the
// unfinished ones that must be parked for it. unfinished is sorted. It never parks more than it deletes.
func bestStart(unfinished []storage.Offset, end storage.Offset) (best storage.Offset) {
	count, _ := slices.BinarySearch(unfinished, end)
	starts := append(unfinished[:count:count], end)

	var most int64
	for parked, start := range starts {
		finished := int64(start-starts[0]) - int64(parked)
		if gain := finished - int64(parked); gain >= most {
			most = gain
			best = start
		}
	}
	return best
}

// findAged updates p.pins.aged, unless it has just done so. Usually it reads one batch.
func (p *parker) findAged(age time.Duration) {
	now := time.Now()
	if now.Sub(p.pins.searched) < ageCheck {
		return
	}
	p.pins.searched = now

	first, end, err := p.leader.Bounds()
	if age == 0 || err != nil {
		p.pins.aged = 0
		return
	}
	p.view(func(st *queuestate.State) { first = min(max(first, st.Hold()), end) })

	// An append time in the future says nothing of the age. A record that cannot be read cannot be parked.
	cutoff := p.env.Time.Cutoff(age)
	future := p.env.Time.Now().Add(clustertime.MaxOffset).UnixMilli()
	young := func(i int) bool {
		stamp, err := p.appendTime(first + storage.Offset(i))
		return err != nil || (stamp >= cutoff && stamp <= future)
	}

	p.pins.aged = first
	if first < end && !young(0) {
		p.pins.aged += storage.Offset(sort.Search(int(min(end-first, math.MaxInt32)), young))
	}
}
