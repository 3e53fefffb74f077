package console

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"sync"

	"github.com/stelelog/stele/topic/admin/internal/api"
)

// A form that has had an effect, or may have, leads to a page of its own, so that reloading
// repeats nothing. The node keeps the last results for those pages, by the random ID of their
// forms, which also makes a second click harmless.

// keptResults bounds the results that a node keeps.
const keptResults = 100

// An outcome is what became of a form.
type outcome struct {
	Done, Effect string
	Error        *api.AnswerError
}

// A submission is a form that was sent.
type submission struct {
	user, id string
	done     chan struct{} // closed when the rest is set
	outcome
	status int
}

// changed reports whether the form has had an effect, or may have.
func (o *outcome) changed() bool { return o.Error == nil || o.Error.Outcome == unknown }

// submissions are the last ones, the oldest first. They are safe for concurrent use.
type submissions struct {
	mu  sync.Mutex
	all []*submission
}

// find returns a user's submission, or nil.
func (s *submissions) find(user, id string) *submission {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.findLocked(user, id)
}

func (s *submissions) findLocked(user, id string) *submission {
	for _, sub := range s.all {
		if sub.user == user && sub.id == id {
			return sub
		}
	}
	return nil
}

// once returns the submission with an ID when it is done. It calls perform unless the form was sent before.
func (s *submissions) once(user, id string, perform func(*submission)) *submission {
	s.mu.Lock()
	if earlier := s.findLocked(user, id); earlier != nil {
		s.mu.Unlock()
		<-earlier.done // perform has a timeout
		return earlier
	}
	sub := &submission{user: user, id: id, done: make(chan struct{})}
	s.all = append(s.all[max(len(s.all)-keptResults+1, 0):], sub)
	s.mu.Unlock()

	defer close(sub.done)
	perform(sub)
	if !sub.changed() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.all = slices.DeleteFunc(s.all, func(other *submission) bool { return other == sub })
	}
	return sub
}

// seeOther redirects to a relative URL. http.Redirect would lose the prefix.
func (p *page) seeOther(to string) {
	p.template = ""
	p.w.Header().Set("Location", to)
	p.w.WriteHeader(http.StatusSeeOther)
}

// showResult redirects to the page of a submission.
func (p *page) showResult(sub *submission) {
	pairs := []any{"op", p.Form.Name, "id", sub.id, "node", p.Node}
	if sub.Error != nil {
		pairs = append(pairs, unknown, true)
	}
	for _, f := range p.Form.Fields {
		if f.Fixed {
			pairs = append(pairs, f.Name, f.Value)
		}
	}
	p.seeOther(link("result", pairs...))
}

// resultTries is how often a browser asks for a result that another node has, since a load
// balancer may send each request elsewhere. Browsers follow 20 redirects.
const resultTries = 12

func (p *page) result() {
	if !p.newForm() {
		return
	}
	p.template = "result"
	tries, _ := strconv.Atoi(p.Query.Get("tries")) // anything else is the first
	switch sub := p.sent.find(p.User.Name, p.Query.Get("id")); {
	case sub != nil:
		<-sub.done
		p.Form.outcome = sub.outcome
	case cmp.Or(p.Query.Get("node"), p.Node) != p.Node && tries >= 0 && tries < resultTries:
		p.seeOther(p.With("tries", tries+1))
	}
}
