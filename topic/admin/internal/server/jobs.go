package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

func jobOps() []declaration {
	return append(append(controlOps(), recurringOps()...),
		unary("listJobs", "GET "+queuePath+"/jobs", Read, (*Server).listJobs, "list a queue's jobs without leasing them").
			command("queue jobs", printPage[jobsIn]("PARTITION OFFSET ATTEMPTS UNTIL ERROR KEY VALUE", func(j api.Job) []any {
				return []any{j.Partition, j.Offset, j.Attempts, when(j.Until), cmp.Or(j.Error, "-"), j.KeyText(), j.ValueText()}
			})),
		unary("listDeadLetters", "GET "+queuePath+"/dead-letters", Read, (*Server).listDeadLetters, "list a queue's dead letters with their errors").
			command("queue dead-letters", printPage[lettersIn]("OFFSET STATE ATTEMPTS ERROR KEY VALUE", func(l api.DeadLetter) []any {
				return []any{l.Offset, l.State, l.Attempts, cmp.Or(l.Error, "-"), l.KeyText(), l.ValueText()}
			})),
		unary("redrive", "POST "+queuePath+"/redrive", Change, (*Server).redrive, "send dead letters back to their queue\n"+
			"Each letter is sent once, so it is safe to repeat. The exception is a single letter that is\n"+
			"not the oldest of its partition: it stays listed, and is sent again by a later redrive.").
			command("queue redrive", printRedriven).confirm("queue").needs(auth.Read, onTopics(auth.Write, "topic")).form(queuePage+"&state=dead"),
	)
}

type jobsIn struct {
	queueRef
	State string `param:"state" help:"<state> of the jobs: waiting (default), leased, delayed, or failed but not yet dead-lettered"`
	paging
}

func (s *Server) listJobs(ctx context.Context, in jobsIn) (page api.Page[api.Job], _ error) {
	q, err := s.node.OpenQueue(ctx, in.Topic, in.Queue)
	if err != nil {
		return page, err
	}
	return pageOf(in.paging, q.Jobs(ctx, cmp.Or(stele.JobState(in.State), stele.JobWaiting)), func(p *pager[api.Job], j stele.QueueJob) api.Job {
		record := api.Record{Partition: j.Partition, Offset: int64(j.Offset), Content: p.content(&j.Record)}
		return api.Job{Record: record, Attempts: j.Attempts, Until: j.Until, Error: j.Error}
	})
}

type lettersIn struct {
	queueRef
	All bool `param:"all" help:"include the letters that were redriven"`
	paging
}

// listDeadLetters has the next offset as its cursor.
func (s *Server) listDeadLetters(ctx context.Context, in lettersIn) (api.Page[api.DeadLetter], error) {
	p, from := newPager[api.DeadLetter](in.paging), stele.FromStart()
	offset, err := in.number()
	if err != nil {
		return p.page, err
	}
	if in.Cursor != "" {
		from = stele.FromOffset(stele.Offset(offset))
	}
	q, err := s.node.OpenQueue(ctx, in.Topic, in.Queue)
	if err != nil {
		return p.page, err
	}
	for l, err := range q.DeadLetters(ctx, from) {
		switch {
		case err != nil && p.page.Cursor == "":
			return p.page, err
		case err != nil, p.full(): // an error that lasts comes with the next page
			return p.page, nil
		case in.All || !l.Redriven:
			p.add(api.DeadLetterOf(&l, p.content(&l.Record)))
		}
		p.page.Cursor = api.Itoa(l.Offset + 1)
	}
	p.page.Cursor = ""
	return p.page, nil
}

type redriveIn struct {
	queueRef
	Offset *stele.Offset `param:"offset" help:"<offset> of one dead letter (default: all)"`
}

func (s *Server) redrive(ctx context.Context, in redriveIn) (a api.Redriven, err error) {
	_, err = s.withQueue(ctx, in.queueRef, func(q *stele.Queue) (err error) {
		if in.Offset != nil {
			if wasRedriven(ctx, q, *in.Offset) {
				return nil
			}
			redriven, err := q.RedriveLetter(ctx, *in.Offset)
			a = api.Redriven{Letters: 1, StillListed: !redriven}
			return err
		}
		if a.Letters, err = q.Redrive(ctx); err != nil && a.Letters > 0 { // it has had an effect
			return &requestError{http.StatusInternalServerError, stele.OutcomeUnknown, fmt.Sprintf("redrove %d, then: %v; repeat it for the rest", a.Letters, err)}
		}
		return err
	})
	return a, err
}

// wasRedriven reports whether a letter is known to have been sent back. RedriveLetter reports errors.
func wasRedriven(ctx context.Context, q *stele.Queue, offset stele.Offset) bool {
	for l, err := range q.DeadLetters(ctx, stele.FromOffset(offset)) {
		return err == nil && l.Offset == offset && l.Redriven
	}
	return false
}

func printRedriven(w io.Writer, in redriveIn, a api.Redriven) {
	fmt.Fprintf(w, "redrove %s to %s\n", api.Plural(a.Letters, "dead letter", "dead letters"), in.Queue)
	if a.StillListed {
		fmt.Fprintln(w, "its partition has older letters, so it stays listed, and a later redrive sends it again")
	}
}
