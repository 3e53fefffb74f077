package server

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

// authorize puts the needs of a request to the node's Authorize function, if it has one.
func (s *Server) authorize(r *http.Request, needs func() []auth.Access) error {
	if !s.gate.Restricts() {
		return nil
	}
	for _, a := range needs() {
		a.User, a.TLS, a.Via = UserOf(r.Context()).Name, r.TLS, auth.Admin
		if err := s.gate.Check(r.Context(), a); permit.IsDenial(err) {
			return &requestError{http.StatusForbidden, stele.OutcomeRefused, err.Error()}
		} else if err != nil {
			return err
		}
	}
	return nil
}

// operationOf returns what o does to its subject. A change that is not listed needs Manage.
func operationOf(o *Op) auth.Operation {
	switch o.Name {
	case "createTopic", "createQueue":
		return auth.Create
	case "produce", "put":
		return auth.Write
	case "receiveJobs", "ackJobs", "rejectJobs", "nackJobs", "snoozeJobs", "extendLeases", "redrive", "consumeGroup", "transformGroup", "attach":
		return auth.Read
	case "resizeTopic", "setRetention", "compactTopic", "configureTopic", "configureQueue", "replayQueue", "pauseQueue", "resumeQueue", "cancelJob",
		"resetGroup", "seekGroup":
		return auth.Alter
	case "deleteTopic", "undeleteTopic", "deleteRecords", "deleteQueue", "deleteGroup":
		return auth.Delete
	case "detach", "transact", "accept", "flushIngress": // see needs
		return auth.Describe
	}
	switch {
	case o.Access == Describe:
		return auth.Describe
	case o.Access == Read:
		return auth.Read
	case storeKinds[firstSegment(o)] != "":
		return auth.Write
	}
	return auth.Manage
}

// storeKinds holds the kinds of stores by the first segment of their routes.
var storeKinds = map[string]string{"kv": "kv", "leases": "lease", "schedules": "schedule"}

func firstSegment(o *Op) string { return strings.Split(o.Path(), "/")[1] }

// needs returns the accesses of a request whose parameters are valid. They are those of the same
// call on a client.
func (s *Server) needs(o *Op, values url.Values, body any) (all []auth.Access) {
	topics := func(op auth.Operation, names string) {
		for name := range strings.SplitSeq(names, ",") {
			if name != "" {
				all = append(all, permit.Of(op, name))
			}
		}
	}
	op, topic := operationOf(o), values.Get("topic")
	switch write, _ := body.(*api.WriteRequest); {
	case isProbe(o.Path()), o.Name == "metrics", o.Name == "openAPI":
		return nil
	case op == auth.Manage:
		return []auth.Access{{Operation: op}}
	case write != nil:
		for i, r := range write.Records {
			if i == 0 || r.Topic != write.Records[i-1].Topic {
				all = append(all, permit.Of(auth.Write, r.Topic))
			}
		}
		return all
	case firstSegment(o) == "groups" && values.Has("group"):
		all = append(all, auth.Access{Operation: op, Group: values.Get("group")})
		if op == auth.Read {
			topics(auth.Read, topic)
		}
	case storeKinds[firstSegment(o)] != "":
		all = append(all, auth.Access{Operation: op, Store: values.Get("store"), StoreKind: storeKinds[firstSegment(o)]})
	case firstSegment(o) == "topics" && topic != "":
		topics(op, topic)
		if len(all) == 1 && all[0].Topic != "" {
			all[0].Queue = values.Get("queue")
		}
	}
	if len(all) == 0 {
		all = append(all, auth.Access{Operation: op})
	}

	switch o.Name {
	case "attach":
		topics(auth.Write, values.Get("child"))
		topics(auth.Alter, values.Get("child"))
	case "detach":
		topics(auth.Alter, values.Get("child"))
	case "transformGroup":
		topics(auth.Write, values.Get("to"))
	case "redrive", "addScheduled":
		topics(auth.Write, topic)
	case "backup":
		topics(auth.Read, values.Get("topics"))
		if len(all) == 1 { // all topics
			for _, t := range s.node.Topics() {
				topics(auth.Read, t.Name)
			}
		}
	}
	if letters := values.Get("dead-letter"); letters != "" {
		all = append(all, auth.Access{Operation: auth.Read, Topic: topic, Queue: values.Get("queue")})
		topics(auth.Write, letters)
	}
	if deletes, err := strconv.ParseBool(values.Get("delete-finished")); values.Has("delete-finished") && (deletes || err != nil) {
		topics(auth.Delete, topic)
	}
	return all
}
