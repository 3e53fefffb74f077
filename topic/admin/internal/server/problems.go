package server

import (
	"context"
	"net/http"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// requestKey holds the *http.Request in the context of an operation.
type requestKey struct{}

// requestOf returns the request of the operation in progress, with ctx as its context.
func requestOf(ctx context.Context) *http.Request {
	return ctx.Value(requestKey{}).(*http.Request).WithContext(ctx)
}

func (s *Server) problems(ctx context.Context, _ none) (api.ProblemList, error) {
	found, err := s.node.Problems(ctx)
	if err != nil {
		return api.ProblemList{}, err
	}

	r := requestOf(ctx)
	flags := responseFlags(r)
	list := api.ProblemList{Problems: []api.Problem{}}
	for _, p := range found {
		of := p.Subject
		out := api.Problem{
			Code:     p.Code,
			Severity: api.Warning,
			Since:    p.Since,
			Title:    p.Title,
			Advice:   api.AddFlags(p.Advice, flags, api.AdviceCallsNode),
			More:     p.More,
			Accepted: p.Accepted,
			Subject: api.ProblemSubject{
				Node:   of.Node,
				Topic:  of.Topic,
				Queue:  of.Queue,
				Group:  of.Group,
				Worker: of.Worker,
			},
		}

		if p.Critical {
			out.Severity = api.Critical
		}
		if of.HasRecord {
			offset := int64(of.Offset)
			out.Subject.Partition = &of.Partition
			out.Subject.Offset = &offset
		}
		if p.Detail != "" && s.mayRead(r, of) {
			out.Detail = api.AddFlags(p.Detail, flags, api.AdviceCallsNode)
		}
		list.Problems = append(list.Problems, out)
	}
	return list, nil
}

// mayRead reports whether the user of r may see the errors of a subject, which can hold records.
func (s *Server) mayRead(r *http.Request, of stele.ProblemSubject) bool {
	if UserOf(r.Context()).Access < Read {
		return false
	}
	for _, a := range detailNeeds(of) {
		if !s.allows(r, a) {
			return false
		}
	}
	return true
}

func detailNeeds(of stele.ProblemSubject) []auth.Access {
	if of.Topic == "" && (of.Group == "" || of.Worker != "") { // the error may hold any topic's records
		return []auth.Access{{Operation: auth.Manage}}
	}
	var all []auth.Access
	if of.Topic != "" {
		a := permit.Of(permit.View, of.Topic)
		if a.Topic != "" {
			a.Queue = of.Queue
		}
		all = append(all, a)
	}
	if of.Group != "" {
		all = append(all, auth.Access{Operation: permit.View, Group: of.Group})
	}
	return all
}
