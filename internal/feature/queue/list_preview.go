package queue

import (
	"context"
	"sync"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
)

const (
	// previewBytes bounds the records of a preview, so that all previews together take no more of a link
	// than one page does.
	previewBytes = pageBytes / fanOut
	// previewGrowth is how many more previews a listing may hold for each partition that it has finished.
	// A caller that wants only the first jobs therefore causes few.
	previewGrowth = 8
)

// A pageReader reads the pages of one listing of jobs. It concurrently asks the partitions that come next
// for a small first page, called a preview. For a partition with few jobs, that is the only request.
type pageReader struct {
	queue      *Queue
	stage      int
	first, end uint32 // the partitions of the listing

	asked      uint32                  // the last partition that was asked for a preview
	previews   map[uint32]chan jobPage // that read has yet to return; closed without a value after a failure
	previewing sync.WaitGroup
}

// read returns the page at a cursor, which is the start of the listing or follows from the previous page.
func (r *pageReader) read(ctx context.Context, at jobCursor) (jobPage, error) {
	window := min(previewGrowth*(at.partition-r.first), fanOut)
	for p := max(at.partition, r.asked+1); p < min(at.partition+window, r.end); p++ {
		r.startPreview(ctx, p)
	}

	// A failed preview is replaced by an ordinary request, which has the caller's whole time.
	if preview := r.previews[at.partition]; preview != nil {
		delete(r.previews, at.partition)
		if page, ok := <-preview; ok && ctx.Err() == nil {
			return page, nil
		}
	}
	return r.request(ctx, at, 0)
}

func (r *pageReader) startPreview(ctx context.Context, p uint32) {
	if r.previews == nil {
		r.previews = map[uint32]chan jobPage{}
	}
	preview := make(chan jobPage, 1)
	r.previews[p] = preview
	r.asked = p

	r.previewing.Go(func() {
		defer close(preview)
		ctx, cancel := clock.CancelAfter(ctx, patience)
		defer cancel()
		if page, err := r.request(ctx, jobCursor{partition: p}, previewPage); err == nil {
			preview <- page
		}
	})
}

// request asks a partition for a page. size is 0 or previewPage.
func (r *pageReader) request(ctx context.Context, at jobCursor, size queuestate.Millis) (jobPage, error) {
	q := r.queue
	from := queuestate.Item{Offset: at.Offset, Lease: queuestate.Token{Sequence: uint64(at.Due)}}
	request := newRequest(queuestate.V2, q.partition(at.partition), arguments{stage: r.stage}, queuestate.Op{
		Kind:  kindJobs,
		Queue: q.id,
		Wait:  size,
		Items: []queuestate.Item{from},
	})
	request.Idempotent = true
	response, err := q.service.host.Call(ctx, request)
	if err != nil {
		return jobPage{}, err
	}

	page, err := decodeJobPage(response)
	for i := range page.jobs {
		page.jobs[i].Partition = at.partition
	}
	return page, err
}
