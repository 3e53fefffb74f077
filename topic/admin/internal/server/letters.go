package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

const lettersPage = queuePage + "&state=dead"

// A letterFilter selects dead letters. The zero value selects all.
type letterFilter struct {
	Key   *string `param:"key,private" help:"select only the dead letters with this <key>"`
	Error string  `param:"error,private" help:"select only the dead letters whose error contains this <text>"`
}

func (f letterFilter) selectsAll() bool { return f == letterFilter{} }

func (f letterFilter) selects(l stele.QueueDeadLetter) bool {
	return (f.Key == nil || string(l.Key) == *f.Key) && strings.Contains(l.Error, f.Error)
}

type lettersIn struct {
	queueRef
	All   bool `param:"all" help:"include the letters that were redriven or discarded"`
	Times bool `param:"times" help:"add the column FAILED, with each letter's time, to the command's table; JSON always has it"`
	letterFilter
	paging
}

// printLetters shows the times only on request: scripts count the first columns, and take the value as the rest of the line.
func printLetters(w io.Writer, in lettersIn, page api.Page[api.DeadLetter]) {
	header := "OFFSET STATE ATTEMPTS ERROR KEY VALUE"
	if in.Times {
		header = "OFFSET STATE ATTEMPTS FAILED ERROR KEY VALUE"
	}
	printPage[lettersIn](header, func(l api.DeadLetter) []any {
		row := []any{l.Offset, l.State, l.Attempts}
		if in.Times {
			row = append(row, when(l.Failed))
		}
		return append(row, cmp.Or(l.Error, "-"), l.KeyText(), l.ValueText())
	})(w, in, page)
}

// listDeadLetters has the next offset as its cursor.
func (s *Server) listDeadLetters(ctx context.Context, in lettersIn) (api.Page[api.DeadLetter], error) {
	p := newPager[api.DeadLetter](in.paging)
	from := stele.FromStart()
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

	list := q.WaitingLetters
	read := 0
	if in.All {
		list = q.DeadLetters
	}

	for l, err := range list(ctx, from) {
		switch {
		case err != nil && p.page.Cursor == "":
			return p.page, err
		case err != nil, p.full(), read >= searchBytes: // an error that lasts comes with the next page
			return p.page, nil
		case in.selects(l):
			p.add(api.DeadLetterOf(&l, p.content(&l.Record)))
		}
		p.page.Cursor = api.Itoa(l.Offset + 1)
		read += searchCost(&l.Record)
	}

	p.page.Cursor = ""
	return p.page, nil
}

// countWait bounds the time for which a count of dead letters delays a response.
const countWait = time.Second

// waitingLetters counts a queue's dead letters, which also brings its problem up to date. It returns nil
// if that fails.
func waitingLetters(ctx context.Context, q *stele.Queue) *api.Letters {
	ctx, cancel := context.WithTimeout(ctx, countWait)
	defer cancel()
	n, err := q.CountLetters(ctx)
	if err != nil {
		return nil
	}
	return new(api.Letters(n))
}

// chosenLetters are the letters that an operation settles.
type chosenLetters struct {
	queueRef
	Offset *stele.Offset `param:"offset" help:"<offset> of one dead letter"`
	letterFilter
}

func (s *Server) openLetters(ctx context.Context, in chosenLetters) (*stele.Queue, error) {
	if in.Offset != nil && !in.selectsAll() {
		return nil, badRequest("give either offset, or key and error")
	}
	return s.node.OpenQueue(ctx, in.Topic, in.Queue)
}

// letterAt returns the letter at an offset.
func letterAt(ctx context.Context, q *stele.Queue, offset stele.Offset) (stele.QueueDeadLetter, error) {
	for l, err := range q.DeadLetters(ctx, stele.FromOffset(offset)) {
		if err != nil || l.Offset == offset {
			return l, err
		}
		break
	}
	return stele.QueueDeadLetter{}, badRequest("offset=%d: want that of one of the queue's dead letters", offset)
}

// settleLetter calls settle for one letter, and returns 1 unless that was settled before.
func settleLetter(ctx context.Context, q *stele.Queue, offset stele.Offset, settle func() error) (n int, _ error) {
	if before, _ := letterAt(ctx, q, offset); !before.Redriven { // settle reports errors
		n = 1
	}
	if err := settle(); err != nil {
		return 0, err
	}
	waitingLetters(ctx, q)
	return n, nil
}

// partly returns the error of an operation that may have settled some letters.
func partly(did string, n int, err error) error {
	if err == nil || n == 0 {
		return err
	}
	return &requestError{http.StatusInternalServerError, stele.OutcomeUnknown, fmt.Sprintf("%s %d, then: %v; repeat it for the rest",
		did, n, err)}
}

func (s *Server) redrive(ctx context.Context, in chosenLetters) (a api.Redriven, _ error) {
	q, err := s.openLetters(ctx, in)
	switch {
	case err != nil:
	case in.Offset != nil:
		a.Letters, err = settleLetter(ctx, q, *in.Offset, func() error {
			redriven, err := q.RedriveLetter(ctx, *in.Offset)
			a.StillListed = !redriven
			return err
		})
	case in.selectsAll():
		a.Letters, err = q.Redrive(ctx)
	default:
		a.Letters, err = q.RedriveIf(ctx, in.selects)
	}
	return a, partly("redrove", a.Letters, err)
}

func printRedriven(w io.Writer, in chosenLetters, a api.Redriven) {
	fmt.Fprintf(w, "redrove %s to %s\n", api.Plural(a.Letters, "dead letter", "dead letters"), in.Queue)
	if a.StillListed {
		fmt.Fprintln(w, "its partition has older letters, so it stays listed, and a later redrive sends it again")
	}
}

func (s *Server) redriveEffect(ctx context.Context, in chosenLetters) (api.Effect, error) {
	e, err := s.lettersEffect(ctx, in, "redriven", "sends dead letters back to the queue "+in.Queue)
	if !e.Harmless {
		e.Note("their jobs run again; the other queues and the consumer groups of %s do not get them", in.Topic)
	}
	if err != nil || e.Harmless || in.Offset != nil {
		return e, err
	}

	q, err := s.node.OpenQueue(ctx, in.Topic, in.Queue)
	if err != nil {
		return e, err
	}
	status, err := q.Status(ctx)
	switch {
	case err != nil || !status.Config.DeadLetterCanceled:
	case in.selectsAll():
		e.Note("the letters of canceled jobs are counted, but stay")
	default:
		e.Note("that includes canceled jobs that match")
	}
	return e, nil // a partition that is unavailable does not keep the others from their letters
}

type discardIn struct {
	chosenLetters
	All bool `param:"all" help:"discard all waiting dead letters"`
}

func (in discardIn) check() error {
	if in.All != (in.Offset == nil && in.selectsAll()) {
		return badRequest("give either all, or offset, or key and error")
	}
	return nil
}

func (s *Server) discard(ctx context.Context, in discardIn) (a api.Discarded, _ error) {
	if err := in.check(); err != nil {
		return a, err
	}
	q, err := s.openLetters(ctx, in.chosenLetters)
	switch {
	case err != nil:
	case in.Offset != nil:
		a.Letters, err = settleLetter(ctx, q, *in.Offset, func() error { return q.DiscardLetter(ctx, *in.Offset) })
	default:
		a.Letters, err = q.DiscardIf(ctx, in.selects)
	}
	return a, partly("discarded", a.Letters, err)
}

func printDiscarded(w io.Writer, in discardIn, a api.Discarded) {
	fmt.Fprintf(w, "discarded %s of %s\n", api.Plural(a.Letters, "dead letter", "dead letters"), in.Queue)
}

func (s *Server) discardEffect(ctx context.Context, in discardIn) (api.Effect, error) {
	if err := in.check(); err != nil {
		return api.Effect{}, err
	}
	e, err := s.lettersEffect(ctx, in.chosenLetters, "discarded", "gives up dead letters of the queue "+in.Queue)
	if !e.Harmless {
		e.Note("they cannot be redriven afterwards; the dead-letter topic keeps their records")
	}
	return e, err
}

// lettersEffect counts the chosen letters that wait. fate is what becomes of them, as in api.DeadLetter.State.
func (s *Server) lettersEffect(ctx context.Context, in chosenLetters, fate, summary string) (api.Effect, error) {
	q, err := s.openLetters(ctx, in)
	if err != nil {
		return api.Effect{}, err
	}
	count := api.Count{What: "dead letters " + fate}
	if in.Offset == nil {
		count.N, count.AtLeast, err = countSelected(ctx, q, in.letterFilter)
	} else {
		count.N, err = countOne(ctx, q, *in.Offset, fate)
	}
	return api.Effect{Summary: summary, Harmless: count.N == 0 && !count.AtLeast, Counts: []api.Count{count}}, err
}

func countOne(ctx context.Context, q *stele.Queue, offset stele.Offset, fate string) (int64, error) {
	l, err := letterAt(ctx, q, offset)
	switch state := api.DeadLetterOf(&l, api.Content{}).State; {
	case err != nil, state == fate:
		return 0, err
	case l.Redriven:
		return 0, badRequest("the dead letter at offset %d was %s", offset, state)
	}
	return 1, nil
}

func countSelected(ctx context.Context, q *stele.Queue, f letterFilter) (n int64, atLeast bool, _ error) {
	read := 0
	for l, err := range q.WaitingLetters(ctx, stele.FromStart()) {
		switch {
		case err != nil:
			return 0, false, err
		case n == maxCounted, read >= searchBytes:
			return n, true, nil
		case f.selects(l):
			n++
		}
		read += searchCost(&l.Record)
	}
	return n, false, nil
}
