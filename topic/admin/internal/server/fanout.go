package server

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
	"github.com/stelelog/stele/topic/auth"
)

type childRef struct {
	Topic string `param:"topic" help:"<name> of the parent topic"`
	Child string `param:"child" help:"<name> of the child topic"`
}

func attachmentOps() []declaration {
	return []declaration{
		unary("attach", "PUT /topics/{topic}/attachments/{child}", Change, (*Server).attach,
			"copy new records to a child topic, optionally after a delay\nBoth topics must exist and have the same number of partitions.").
			command("attach", nil).
			op().needs(auth.Read, onTopics(auth.Write, "child"), onTopics(auth.Alter, "child")),
		unary("detach", "DELETE /topics/{topic}/attachments/{child}", Change, (*Server).detach,
			"stop copying to a child topic\nRecords that have not been copied yet never reach the child.").
			effect((*Server).detachEffect).command("detach", nil).op().confirm("child").needs(auth.Describe, onTopics(auth.Alter, "child")),
		unary("listAttachments", "GET /topics/{topic}/attachments", Describe, (*Server).listAttachments,
			"list a topic's parent or children, with their lag").
			command("attachments", func(w io.Writer, _ topicRef, all []api.Attachment) {
				table(w, "PARENT CHILD DELAY LAG LOST", all, func(a api.Attachment) []any { return []any{a.Parent, a.Child, a.Delay, a.Lag, a.Lost} })
			}),
	}
}

type attachIn struct {
	childRef
	Delay time.Duration `param:"delay" help:"<duration> that each record waits before it is copied"`
}

func (s *Server) attach(ctx context.Context, in attachIn) (api.OrderAnswer, error) {
	return done(s.node.Attach(ctx, in.Topic, in.Child, stele.AttachConfig{Delay: in.Delay}), "attached %s", in.Child)
}

func (s *Server) detach(ctx context.Context, in childRef) (api.OrderAnswer, error) {
	return done(s.node.Detach(ctx, in.Topic, in.Child), "detached %s", in.Child)
}

func (s *Server) detachEffect(ctx context.Context, in childRef) (e api.Effect, _ error) {
	all, err := s.node.ListAttachments(ctx, in.Child)
	if err != nil {
		return e, err
	}
	for _, a := range all {
		if a.Parent == in.Topic {
			e.Summary = fmt.Sprintf("stops copying %s to %s", a.Parent, a.Child)
			e.Count("waiting records skipped", int64(a.Lag))
			e.Note("attaching it again copies only the records that follow")
			e.Was("delay", a.Delay.String())
			e.UndoWith("attach", "-topic", a.Parent, "-child", a.Child, "-delay", a.Delay.String())
			return e, nil
		}
	}
	return e, refused(stele.ErrNotAttached)
}

func (s *Server) listAttachments(ctx context.Context, in topicRef) ([]api.Attachment, error) {
	list, err := s.node.ListAttachments(ctx, in.Topic)
	all := make([]api.Attachment, len(list))
	for i, a := range list {
		all[i] = api.Attachment{
			Parent: a.Parent,
			Child:  a.Child,
			Delay:  a.Delay.String(),
			Lag:    a.Lag,
			Lost:   a.Lost,
		}
	}
	return all, err
}
