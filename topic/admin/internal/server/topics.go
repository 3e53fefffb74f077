package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

type topicRef struct {
	Topic string `param:"topic" help:"<name> of the topic"`
}

// topicWith is the input of an operation on a topic that has a JSON body.
type topicWith[B any] struct {
	topicRef
	Body B
}

func topicOps() []declaration {
	return []declaration{
		unary("listTopics", "GET /topics", Describe, (*Server).listTopics, "list the topics").command("topics", printTopics),
		unary("describeTopic", "GET /topics/{topic}", Describe, (*Server).describeTopic, "describe a topic"),
		unary("createTopic", "POST /topics/{topic}", Change, (*Server).createTopic,
			"create a topic\nThe body and all its fields are optional. A parameter takes precedence over a field.").
			op().status(http.StatusCreated).needs(auth.Create),
		unary("deleteTopic", "DELETE /topics/{topic}", Change, (*Server).deleteTopic,
			"delete a topic\nWithout a grace period, its records, queues and offsets are destroyed at once.").
			effect((*Server).deleteTopicEffect).op().confirm("topic").needs(auth.Delete).form(overviewPage),
		unary("undeleteTopic", "POST /topics/{topic}/undelete", Change, (*Server).undeleteTopic,
			"restore a deleted topic during its grace period").command("undelete", printUndeleted).op().needs(auth.Delete).form(topicPage),
		unary("resizeTopic", "PUT /topics/{topic}/size", Change, (*Server).resizeTopic, "add partitions or change the replica count").
			effect((*Server).resizeEffect).op().needs(auth.Alter),
		unary("setRetention", "PUT /topics/{topic}/retention", Change, (*Server).setRetention,
			"change a topic's retention limits\nThe body must name a limit. A limit that it omits stays, and 0 removes one.").
			effect((*Server).setRetentionEffect).op().needs(auth.Alter),
		unary("compactTopic", "POST /topics/{topic}/compact", Change, (*Server).compactTopic,
			"remove superseded records from a compacted topic now").
			command("compact", func(w io.Writer, in topicRef, _ none) { fmt.Fprintf(w, "compacted %s\n", in.Topic) }).op().needs(auth.Alter),
	}
}

// durationOf parses an optional duration in a body.
func durationOf(field, text, example string) (time.Duration, error) {
	d, err := units.ParseDuration(cmp.Or(text, "0"))
	if err != nil {
		return 0, badRequest("%s %q: want a duration such as %s", field, text, example)
	}
	return d, nil
}

func retentionOf(k api.KeepRequest) (stele.Retention, error) {
	age, err := durationOf("keep_age", k.KeepAge, "168h")
	return stele.Retention{Age: age, Bytes: k.KeepBytes}, err
}

// topicAnswer converts the result of a call that returns a topic.
func topicAnswer(t stele.Topic, err error) (api.TopicAnswer, error) { return api.AnswerOf(t), err }

type listIn struct {
	Local bool `param:"local" help:"show this node's view, which needs no quorum and may be stale"`
}

func (s *Server) listTopics(ctx context.Context, in listIn) (_ []api.TopicAnswer, err error) {
	topics := s.node.Topics()
	if !in.Local {
		topics, err = s.node.ListTopics(ctx)
	}
	answer := make([]api.TopicAnswer, len(topics))
	for i, t := range topics {
		answer[i] = api.AnswerOf(t)
	}
	return answer, err
}

func printTopics(w io.Writer, _ listIn, topics []api.TopicAnswer) {
	if len(topics) == 0 {
		fmt.Fprintln(w, "no topics")
		return
	}
	table(w, "TOPIC PARTITIONS REPLICAS STATE KEEPS INCARNATION", topics, func(t api.TopicAnswer) []any {
		if t.Until != "" {
			t.State += " until " + t.Until
		}
		return []any{t.Name, t.Partitions, t.Replicas, t.State, t.Keeps(), t.Incarnation}
	})
}

func (s *Server) describeTopic(ctx context.Context, in topicRef) (api.TopicAnswer, error) {
	return topicAnswer(s.node.DescribeTopic(ctx, in.Topic))
}

type createTopicIn struct {
	topicWith[api.CreateRequest]
	topicSettings
}

func (s *Server) createTopic(ctx context.Context, in createTopicIn) (api.TopicAnswer, error) {
	c := in.Body
	keep, keepErr := retentionOf(c.KeepRequest)
	tombstoneAge, err := durationOf("tombstone_age", c.TombstoneAge, "24h")
	if err := cmp.Or(keepErr, err); err != nil {
		return api.TopicAnswer{}, err
	}
	return topicAnswer(s.node.CreateTopic(ctx, in.Topic, withSettings(stele.TopicConfig{
		Partitions:    c.Partitions,
		Replicas:      c.Replicas,
		MaxBatchBytes: c.MaxBatchBytes,
		Retention:     keep,
		Compact:       c.Compact,
		TombstoneAge:  tombstoneAge,
	}, in.topicSettings)))
}

// limitsOf returns the settings that a request names.
func limitsOf(r api.RetainRequest) (limits topicSettings, _ error) {
	if r.KeepAge == nil && r.KeepBytes == nil {
		return limits, badRequest("want keep_age, keep_bytes or both; 0 removes a limit")
	}

	// An empty text is an error, because a script's unset variable must not remove the limit.
	if r.KeepAge != nil {
		age, err := units.ParseDuration(*r.KeepAge)
		if err != nil {
			return limits, badRequest("keep_age %q: want a duration such as 168h, or 0 for no limit", *r.KeepAge)
		}
		limits.KeepAge = &age
	}

	limits.KeepBytes = (*Bytes)(r.KeepBytes)
	return limits, nil
}

type retainIn struct {
	topicWith[api.RetainRequest]
	jobGuard
}

func (s *Server) setRetention(ctx context.Context, in retainIn) (api.TopicAnswer, error) {
	limits, err := limitsOf(in.Body)
	if err != nil {
		return api.TopicAnswer{}, err
	}
	return topicAnswer(s.node.UpdateTopic(ctx, in.Topic, func(c *stele.TopicConfig) { *c = withSettings(*c, limits) }))
}

var errOneSize = badRequest("want either partitions or replicas")

func (s *Server) resizeTopic(ctx context.Context, in topicWith[api.ResizeRequest]) (api.TopicAnswer, error) {
	switch size := in.Body; {
	case (size.Partitions == nil) == (size.Replicas == nil):
		return api.TopicAnswer{}, errOneSize
	case size.Partitions != nil:
		return topicAnswer(s.node.AddPartitions(ctx, in.Topic, *size.Partitions))
	}
	return topicAnswer(s.node.SetReplicas(ctx, in.Topic, *in.Body.Replicas))
}

func (s *Server) compactTopic(ctx context.Context, in topicRef) (none, error) {
	return none{}, s.node.CompactTopic(ctx, in.Topic)
}

type deleteTopicIn struct {
	topicRef
	Grace *time.Duration `param:"grace" help:"<duration> for which it can be undeleted, such as 7d (default: the node's setting, or else the members')"`
	jobGuard
}

func (s *Server) deleteTopic(ctx context.Context, in deleteTopicIn) (none, error) {
	grace, err := s.graceOf(ctx, in)
	if err != nil {
		return none{}, err
	}

	if grace == 0 {
		defer s.undoFromArchive(ctx, effectOf(ctx), in.Topic)()
	}
	return none{}, s.node.DeleteTopic(ctx, in.Topic, stele.WithGrace(grace))
}

func (s *Server) undeleteTopic(ctx context.Context, in topicRef) (api.UndeleteAnswer, error) {
	was, _ := s.node.DescribeTopic(ctx, in.Topic) // what is wrong is found below
	t, err := s.node.UndeleteTopic(ctx, in.Topic)
	return api.UndeleteAnswer{TopicAnswer: api.AnswerOf(t), Idle: was.Incarnation == t.Incarnation && was.State == stele.TopicActive}, err
}

func printUndeleted(w io.Writer, _ topicRef, t api.UndeleteAnswer) {
	state := "is back"
	if t.Idle {
		state = "was not deleted"
	}
	fmt.Fprintf(w, "%s %s: %s\n", t.Name, state, t.Incarnation)
}
