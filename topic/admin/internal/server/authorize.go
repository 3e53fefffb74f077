package server

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/schedule"
)

// A request is the valid input of an operation, for its access check.
type request struct {
	url.Values
	body any // a pointer to the Body, or nil
}

// A need returns accesses that a request needs.
type need func(*Server, request) []auth.Access

// needs declares what the operation does to the topic, queue, group or store in its route, and what
// else it needs. Together these are the accesses of the same call on a client. Without it, an
// operation needs auth.Describe, permit.View or auth.Manage, as its Access suggests.
func (o *Op) needs(does auth.Operation, also ...need) *Op {
	o.does = does
	o.checks = append([]need{o.onSubject}, also...)
	return o
}

// needsOnly declares all the needs of an operation whose route does not name its subject.
func (o *Op) needsOnly(all ...need) *Op { o.checks = all; return o }

// onTopics is the need to do something to the topics that a parameter lists.
func onTopics(does auth.Operation, param string) need {
	return func(_ *Server, r request) (all []auth.Access) {
		for name := range strings.SplitSeq(r.Get(param), ",") {
			if name != "" {
				all = append(all, permit.OfLog(does, name)...)
			}
		}
		return all
	}
}

// storeKinds holds the kinds of stores by the first segment of their routes.
var storeKinds = map[string]string{"kv": "kv", "leases": "lease", "schedules": "schedule"}

// onSubject is the need for what the route names, or else for the cluster.
func (o *Op) onSubject(_ *Server, r request) []auth.Access {
	a := auth.Access{Operation: o.does}
	switch collection := strings.Split(strings.TrimPrefix(o.Path(), api.DryRun), "/")[1]; {
	case o.does == auth.Manage:
	case collection == "groups":
		a.Group = r.Get("group")
	case storeKinds[collection] != "":
		a.Store = r.Get("store")
		a.StoreKind = storeKinds[collection]
		if ofKeys, _ := strconv.ParseBool(r.Get("kv")); ofKeys { // see schedulerRef; Parse has refused other texts
			a.StoreKind = "kv"
		}
	case collection == "topics" && r.Get("topic") != "":
		all := permit.OfLog(o.does, r.Get("topic"))
		if all[0].Topic != "" {
			all[0].Queue = r.Get("queue")
		}
		return all
	}
	return []auth.Access{a}
}

// asUser returns a as an access by the user of r.
func asUser(r *http.Request, a auth.Access) auth.Access {
	a.User = UserOf(r.Context()).Name
	a.TLS = r.TLS
	a.Via = auth.Admin
	return a
}

// authorize puts the needs of a request to the node's Authorize function, if it has one.
func (s *Server) authorize(r *http.Request, o *Op, input request) error {
	if !s.gate.Restricts() {
		return nil
	}
	for _, check := range o.checks {
		for _, a := range check(s, input) {
			if err := s.checkAccess(r, a); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkAccess returns an error unless the user of r has an access.
func (s *Server) checkAccess(r *http.Request, a auth.Access) error {
	err := s.gate.Check(r.Context(), asUser(r, a))
	if permit.IsDenial(err) {
		return &requestError{http.StatusForbidden, stele.OutcomeRefused, err.Error()}
	}
	return err
}

// checkTimers returns an error unless the user of the operation in progress may see the records of the items.
func (s *Server) checkTimers(ctx context.Context, items ...schedule.Item) error {
	if !s.gate.Restricts() {
		return nil
	}

	checked := map[string]bool{}
	for _, it := range items {
		if checked[it.Topic] || recurring.IsBlank(it.Record) {
			continue
		}

		// A topic that the metadata lacks has no name, which stands for the cluster.
		if err := s.checkAccess(requestOf(ctx), permit.Of(permit.View, it.Topic)); err != nil {
			return err
		}
		checked[it.Topic] = true
	}
	return nil
}

// allows reports whether the user of r has an access. Lacking it is not counted as a denial.
func (s *Server) allows(r *http.Request, a auth.Access) bool {
	return !s.gate.Restricts() || s.gate.Allows(r.Context(), asUser(r, a))
}
