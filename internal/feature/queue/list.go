package queue

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/feature/deliver/flat"
	"github.com/stelelog/stele/internal/feature/queue/offsets"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/storage"
)

// stages holds the JobState of each queuestate.Stage.
var stages = []JobState{JobWaiting, JobLeased, JobDelayed, JobFailed}

// Jobs implements stele.Queue.Jobs.
func (q *Queue) Jobs(ctx context.Context, state JobState) iter.Seq2[Job, error] {
	return func(yield func(Job, error) bool) {
		err := q.visitPages(ctx, state, "", func(page access.Page[Job]) bool {
			for _, job := range page.Items {
				if !yield(job, nil) {
					return false
				}
			}
			return true
		})
		if err != nil {
			yield(Job{}, err)
		}
	}
}

// A jobCursor is the start of a page.
type jobCursor struct {
	partition uint32
	queuestate.Slot
}

const jobCursorFormat = "%d:%d:%d"

func (c jobCursor) String() string { return fmt.Sprintf(jobCursorFormat, c.partition, c.Due, c.Offset) }

// List returns the first page from a cursor on that has jobs, if any.
func (q *Queue) List(ctx context.Context, state, cursor string) (first access.Page[Job], err error) {
	err = q.visitPages(ctx, JobState(state), cursor, func(page access.Page[Job]) bool {
		first = page
		return false
	})
	return first, err
}

// visitPages calls visit for each page from a cursor on that has jobs, until it returns false.
func (q *Queue) visitPages(ctx context.Context, state JobState, cursor string, visit func(access.Page[Job]) bool) (err error) {
	defer func() {
		q.annotate(&err, "list")
		err = unchanged(err)
	}()

	stage := slices.Index(stages, state)
	s := q.service
	if stage < 0 {
		return invalid.Field("state", string(state), "waiting, leased, delayed or failed")
	}

	var at jobCursor
	if _, err := fmt.Sscanf(cursor, jobCursorFormat, &at.partition, &at.Due, &at.Offset); cursor != "" && (err != nil || at.Offset < 0) {
		return invalid.Field("cursor", fmt.Sprintf("%.80q", cursor), "that of an earlier page")
	}

	n, err := s.partitions(ctx, q.home)
	if err != nil {
		return err
	}

	r := pageReader{queue: q, stage: stage, first: at.partition, end: uint32(n)}
	defer r.previewing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	for at.partition < r.end {
		read, err := r.read(ctx, at)
		if err != nil {
			return err
		}

		at.Slot = read.next
		if !read.more {
			at = jobCursor{partition: at.partition + 1}
		}
		if len(read.jobs) == 0 {
			continue
		}

		page := access.Page[Job]{Items: read.jobs, Next: at.String()}
		if read.next.Due == 0 { // the response lacks the slots of jobs on disk
			page.After = func(j Job) string { return jobCursor{j.Partition, queuestate.Slot{Offset: j.Offset + 1}}.String() }
		}
		if !visit(page) {
			break
		}
	}
	return nil
}

// A page of jobs ends at either limit.
const (
	pageJobs  = 128
	pageBytes = 1 << 20
)

// A jobPage is the response to kindJobs:
//
//	more (byte), next due, next offset, [offset, attempts, until in Unix ms or 0, error, record]
//
// While next.Due is 0, the listing continues in the state, at next.Offset. Otherwise it
// continues on disk, after next.
type jobPage struct {
	more bool
	next queuestate.Slot
	jobs []Job
}

func (p jobPage) encode() []byte {
	b := codec.AppendUvarints(p.next.Append(codec.AppendBool(nil, p.more)), uint64(len(p.jobs)))
	for _, j := range p.jobs {
		b = codec.AppendUvarints(b, uint64(j.Offset), uint64(j.Attempts), uint64(max(j.Until.UnixMilli(), 0)))
		b = flat.Append(codec.AppendBytes(b, j.Error), &j.Record)
	}
	return b
}

func decodeJobPage(b []byte) (jobPage, error) {
	d := newDecoder(b)
	p := jobPage{d.Bool(), queuestate.ReadSlot(d), make([]Job, d.CountMax(pageJobs, 5))}
	for i := range p.jobs {
		j := &p.jobs[i]
		j.Offset = queuestate.ReadOffset(d)
		j.Attempts = int(d.UvarintMax(math.MaxInt32))
		if until := d.UvarintMax(math.MaxInt64); until != 0 {
			j.Until = time.UnixMilli(int64(until)).UTC()
		}
		j.Error = d.String(queuestate.MaxCause)
		j.Record = flat.Read(d)
	}
	return p, d.End()
}

// A jobView is what the leader copies from its state for a page.
type jobView struct {
	from    queuestate.Slot
	id      queuestate.Token
	name    string
	start   storage.Offset // of the log
	origin  time.Time      // when the state's clock was 0
	entries []queuestate.Task
	shelf   shelfView
	now     queuestate.Millis // on the state's clock
	parking []queuestate.Task // these may already be on disk too

	canceled *offsets.Set // these may still be on disk
}

// listJobs serves kindJobs.
func (s *server) listJobs(ctx context.Context, stage queuestate.Stage, op queuestate.Op) ([]byte, error) {
	if len(op.Items) != 1 {
		return nil, queuestate.ErrMalformed
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	from := queuestate.Slot{Due: queuestate.Millis(op.Items[0].Lease.Sequence), Offset: op.Items[0].Offset}
	var v jobView
	err := s.viewQueue(op.Queue, func(q *queuestate.Queue, start, end storage.Offset) {
		v = jobView{
			from:    from,
			id:      q.ID,
			name:    q.Name,
			start:   start,
			entries: q.List(stage, from.Offset, start, end, pageJobs),
			shelf:   shelfOf(q),
			parking: q.Parking(),

			canceled: new(offsets.Set),
		}
		if stage == queuestate.StageDelayed {
			v.canceled = q.Tombstones()
		}
	})

	s.view(func(st *queuestate.State) {
		v.now = st.Now
		v.origin = time.UnixMilli(int64(st.Wall))
		if st.Wall == 0 {
			v.origin = s.env.Clock.Now()
		}
		v.origin = v.origin.Add(-duration(st.Now))
	})

	onDisk := stage == queuestate.StageDelayed && (from.Due != 0 || len(v.entries) == 0)
	if onDisk {
		v.entries = nil
	}
	if err == nil && onDisk && v.shelf.Count > 0 {
		v.entries, err = s.readShelf(ctx, v.shelf.Shelf, from, pageJobs, pageBytes)
	}
	if err != nil {
		return nil, err
	}

	page, err := s.buildJobPage(v, onDisk, op.Wait == previewPage)

	// Saying that this is the last page spares the caller a request for an empty one.
	diskFollows := stage == queuestate.StageDelayed && v.shelf.Count > 0
	page.more = page.more || len(v.entries) == pageJobs || (diskFollows && len(v.entries) > 0)
	return page.encode(), err
}

// buildJobPage adds their records to v's entries. It sets page.more if some of those do not fit.
func (s *server) buildJobPage(v jobView, onDisk, preview bool) (page jobPage, err error) {
	var read *chunk
	size := 0
	page.next = v.from
	for _, e := range v.entries {
		if size >= pageBytes {
			page.more = true
			break
		}

		before := page.next
		page.next = queuestate.Slot{Offset: e.Offset + 1}
		if onDisk {
			page.next = e.Slot
			if v.shelf.obsolete(e.Slot) {
				continue
			}
			e.Due = v.shelf.StateTime(e.Due)
		}

		job := Job{Offset: e.Offset, Attempts: int(e.Attempts), Error: e.Cause}
		switch {
		case v.canceled.Has(e.Offset), onDisk && slices.ContainsFunc(v.parking, func(t queuestate.Task) bool { return t.Offset == e.Offset }):
			continue
		case e.Body != "":
			b := decodeBody(e.Body)
			job.Record = flat.Read(newDecoder(b.record))
			job.Error = cmp.Or(job.Error, b.cause)
		case e.Offset >= v.start:
			if read.record(e.Offset) == nil {
				if read, err = s.readChunk(e.Offset, 64<<10); err != nil {
					return page, err
				}
			}
			if queue, redriven := read.only[e.Offset]; redriven && queue != v.name {
				continue
			}
			job.Record = flat.Read(newDecoder(read.record(e.Offset)))
		}

		if job.Error == "" && e.Attempts > 0 {
			job.Error = s.lastErrors.get(s.failedJob(v.id, e.Offset)).text
		}
		if e.Due != 0 {
			job.Until = v.origin.Add(duration(max(e.Due, v.now)))
		}

		size += job.Size()
		if preview && size > previewBytes { // unlike other pages, a preview leaves out even a single large job
			return jobPage{more: true, next: before, jobs: page.jobs}, nil
		}
		page.jobs = append(page.jobs, job)
	}
	return page, nil
}
