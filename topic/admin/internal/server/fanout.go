package server

import (
	"context"
	"io"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/admin/internal/api"
)

type childRef struct {
	Topic string `param:"topic" help:"<name> of the parent topic"`
	Child string `param:"child" help:"<name> of the child topic"`
}

func attachmentOps() []declaration {
	return []declaration{
		unary("attach", "PUT /topics/{topic}/attachments/{child}", Change, (*Server).attach,
			"copy new records to a child topic, optionally after a delay\nBoth topics must exist and have the same number of partitions.").command("attach", nil),
		unary("detach", "DELETE /topics/{topic}/attachments/{child}", Change, (*Server).detach,
			"stop copying to a child topic\nWaiting records are not copied.").command("detach", nil).confirm("child"),
		unary("listAttachments", "GET /topics/{topic}/attachments", Describe, (*Server).listAttachments, "list a topic's parent or children, with their lag").
			command("attachments", func(w io.Writer, _ topicRef, all []api.Attachment) {
				table(w, "PARENT CHILD DELAY LAG LOST", all, func(a api.Attachment) []any { return []any{a.Parent, a.Child, a.Delay, a.Lag, a.Lost} })
			}),
	}
}

type attachIn struct {
	childRef
	Delay time.Duration `param:"delay" help:"<duration> that each record waits"`
}

func (s *Server) attach(ctx context.Context, in attachIn) (api.OrderAnswer, error) {
	return done(s.node.Attach(ctx, in.Topic, in.Child, stele.AttachConfig{Delay: in.Delay}), "attached %s", in.Child)
}

func (s *Server) detach(ctx context.Context, in childRef) (api.OrderAnswer, error) {
	return done(s.node.Detach(ctx, in.Topic, in.Child), "detached %s", in.Child)
}

func (s *Server) listAttachments(ctx context.Context, in topicRef) ([]api.Attachment, error) {
	list, err := s.node.ListAttachments(ctx, in.Topic)
	all := make([]api.Attachment, len(list))
	for i, a := range list {
		all[i] = api.Attachment{Parent: a.Parent, Child: a.Child, Delay: a.Delay.String(), Lag: a.Lag, Lost: a.Lost}
	}
	return all, err
}
